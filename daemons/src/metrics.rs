//! Lists the metrics of the daemons, and serves them as Prometheus text over HTTP. The answer is the same for every path.

use crate::fail::Fail;
use mooseng::chunkserver::{self, Chunkserver};
use mooseng::master::Master;
use mooseng::pb;
use mooseng::raft::RaftCounters;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Longest time for one request; requests are answered one after the other.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause after a failed accept, for example because no file descriptor was free.
const PAUSE: Duration = Duration::from_secs(5);
/// Most bytes of a request that are read before the answer.
const REQUEST_BYTES_MAX: usize = 4096;

/// A number that a daemon serves. `T` is a sample of the daemon, taken once for each request.
pub struct Metric<T> {
    /// Its name without the prefix `mooseng_`.
    pub name: &'static str,
    /// Its description in the manual.
    pub meaning: &'static str,
    value: fn(&T) -> u64,
}

/// A master at one moment.
pub struct MasterSample {
    log: RaftCounters,
    behind: Vec<pb::RegionStatus>,
    applied_index: u64,
    leads: bool,
}

/// The metrics of a master.
pub const MASTER: &[Metric<MasterSample>] = &[
    Metric {
        name: "master_log_fsyncs",
        meaning: "Calls of fdatasync for the log since the start.",
        value: |now| now.log.fsyncs,
    },
    Metric {
        name: "master_log_entries",
        meaning: "Entries appended to the log since the start.",
        value: |now| now.log.entries,
    },
    Metric {
        name: "master_log_bytes",
        meaning: "Bytes written to the log since the start.",
        value: |now| now.log.log_bytes,
    },
    Metric {
        name: "master_operations",
        meaning: "Operations applied since the start; each operation of a batch counts.",
        value: |now| now.log.operations,
    },
    Metric {
        name: "master_applied_index",
        meaning: "Index of the last log entry that this master has applied.",
        value: |now| now.applied_index,
    },
    Metric {
        name: "master_leads",
        meaning: "1 if this master is the leader and ready to answer, otherwise 0.",
        value: |now| u64::from(now.leads),
    },
    Metric {
        name: "master_copies_behind_bytes",
        meaning: "On the leader: committed bytes that still wait for their copy, summed over all regions.",
        value: |now| now.behind.iter().map(|region| region.behind_bytes).sum(),
    },
    Metric {
        name: "master_copies_behind_seconds",
        meaning: "On the leader: seconds by which the copies are behind, in the region that lags most.",
        value: |now| now.behind.iter().map(|region| region.behind_ms / 1000).max().unwrap_or(0),
    },
];

/// The metrics of a chunkserver.
pub const CHUNKSERVER: &[Metric<chunkserver::Metrics>] = &[
    Metric {
        name: "chunkserver_appends",
        meaning: "Appends acknowledged since the start.",
        value: |now| now.appends,
    },
    Metric {
        name: "chunkserver_appended_bytes",
        meaning: "Bytes appended since the start.",
        value: |now| now.appended_bytes,
    },
    Metric {
        name: "chunkserver_reads",
        meaning: "Reads answered since the start.",
        value: |now| now.reads,
    },
    Metric {
        name: "chunkserver_read_bytes",
        meaning: "Bytes read since the start.",
        value: |now| now.read_bytes,
    },
    Metric {
        name: "chunkserver_resident_reads",
        meaning: "Reads answered from memory, without waiting for a disk, since the start.",
        value: |now| now.resident_reads,
    },
    Metric {
        name: "chunkserver_rebuilds",
        meaning: "Replicas rebuilt on this chunkserver since the start.",
        value: |now| now.rebuilds,
    },
    Metric {
        name: "chunkserver_syncs",
        meaning: "Calls of fdatasync for replicas since the start.",
        value: |now| now.syncs,
    },
    Metric {
        name: "chunkserver_pending",
        meaning: "Requests that wait for a disk now.",
        value: |now| now.pending,
    },
];

/// Name and present value of each metric of a master.
pub fn of_master(master: &Master) -> Vec<(&'static str, u64)> {
    let now = MasterSample {
        log: master.raft().metrics(),
        behind: master.copies_behind(),
        applied_index: master.raft().applied().get(),
        leads: master.raft().is_leader_ready(),
    };
    values(MASTER, &now)
}

/// Name and present value of each metric of a chunkserver.
pub fn of_chunkserver(server: &Chunkserver) -> Vec<(&'static str, u64)> {
    values(CHUNKSERVER, &server.metrics())
}

fn values<T>(metrics: &[Metric<T>], now: &T) -> Vec<(&'static str, u64)> {
    metrics.iter().map(|metric| (metric.name, (metric.value)(now))).collect()
}

/// Serves the counters at `address` until the future is dropped. Without an address the future does nothing and never
/// ends. Fails if it cannot listen at the address.
pub async fn serve(
    address: Option<&str>,
    counters: impl Fn() -> Vec<(&'static str, u64)>,
) -> Result<(), Fail> {
    let Some(address) = address else { return std::future::pending().await };
    let failed = |e| {
        Fail::new(format!(
            "cannot listen on {address} for metrics: {e}; change `metrics` in [node]"
        ))
    };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let text = render(&counters());
                if let Ok(Err(error)) = timeout(REQUEST_TIME_MAX, answer(stream, &text)).await {
                    tracing::debug!(%error, "a request for metrics failed");
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a request for metrics, trying again in 5 s");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

fn render(counters: &[(&'static str, u64)]) -> String {
    let line = |(name, value): &(&str, u64)| {
        format!("# TYPE mooseng_{name} untyped\nmooseng_{name} {value}\n")
    };
    counters.iter().map(line).collect()
}

async fn answer(mut stream: TcpStream, text: &str) -> std::io::Result<()> {
    let mut request = Vec::with_capacity(REQUEST_BYTES_MAX);
    while !request.windows(4).any(|end| end == b"\r\n\r\n") && request.len() < REQUEST_BYTES_MAX {
        let mut piece = [0; 512];
        match stream.read(&mut piece).await? {
            0 => break,
            n => request.extend_from_slice(&piece[..n]),
        }
    }
    let length = text.len();
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(text.as_bytes()).await?;
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_gets_the_counters() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let address = free.to_string();
        let request = async {
            let mut stream = loop {
                match TcpStream::connect(&address).await {
                    Ok(stream) => break stream,
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            };
            stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").await.unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.unwrap();
            answer
        };
        let answer = tokio::select! {
            answer = request => answer,
            failed = serve(Some(&address), || vec![("appends", 7)]) => panic!("{failed:?}"),
        };
        assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
        assert!(answer.ends_with("mooseng_appends 7\n"), "{answer}");
    }
}
