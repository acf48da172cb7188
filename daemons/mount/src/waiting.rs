//! Tells the user why a mount waits for its masters.

use mooseng_admission::Admission;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// The mount gives up after this time: the limit of [`mooseng_client::Client::connect`].
const CONNECT: Duration = Duration::from_secs(30);
/// The mount waits silently for this time before it prints why it waits.
const SILENCE: Duration = Duration::from_secs(5);
/// Longest wait for the connection to one master.
const PROBE: Duration = Duration::from_secs(2);

/// The admission, and a future that prints why the mount waits, unless it has printed that it waits
/// for an administrator. The future never ends.
pub(super) fn watched(
    admission: Admission,
    masters: &[String],
    insists: bool,
) -> (Admission, impl Future<Output = !>) {
    let announced = Arc::new(Notify::new());
    let print = admission.announce.clone();
    let silence = announced.clone();
    let announce = Arc::new(move |code: &str| {
        print(code);
        silence.notify_one();
    });
    let report = async move {
        tokio::select! {
            () = announced.notified() => std::future::pending().await,
            never = report(masters, insists) => never,
        }
    };
    (Admission { announce, ..admission }, report)
}

/// Prints once, for each master, why the mount waits.
async fn report(masters: &[String], insists: bool) -> ! {
    let began = Instant::now();
    tokio::time::sleep(SILENCE).await;
    let probes: Vec<_> = masters.iter().cloned().map(|at| tokio::spawn(probe(at))).collect();
    let mut found = Vec::new();
    for probe in probes {
        found.extend(probe.await.ok());
    }
    let left = CONNECT.saturating_sub(began.elapsed()).as_secs_f64().round();
    let end =
        if insists { "will keep trying".to_owned() } else { format!("giving up in {left} s") };
    eprintln!("{}: waiting for a master: {}; {end}", super::NAME, found.join(", "));
    std::future::pending().await
}

async fn probe(master: String) -> String {
    match tokio::time::timeout(PROBE, TcpStream::connect(&master)).await {
        Ok(Ok(_)) => format!(
            "{master} accepts connections, but there is no leader yet or it rejects this credential"
        ),
        Ok(Err(error)) => {
            let error = error.to_string();
            format!("{master}: {}", error.split(" (os error").next().unwrap_or(&error))
        }
        Err(_) => format!("{master} is not responding"),
    }
}
