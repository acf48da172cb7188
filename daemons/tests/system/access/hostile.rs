//! Random bytes and wrong frames are sent to every port of real daemons. The daemons keep running,
//! their memory stays small, and a program on the mount gets no error.

use crate::common;
use crate::common::cluster::{Cluster, Options};
use crate::common::probe::{Peak, counters, rss};
use crate::common::{Daemon, Stop, need_fuse, pause, turn};
use mooseng_core::checksum::crc32c;
use mooseng_core::pb;
use mooseng_wire::calls::{self, Call};
use mooseng_wire::frame::{Decoder, FrameLimits, HEADER_BYTES, Head, Kind, encode};
use prost::Message;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Most bytes by which a daemon's memory may grow: twice its memory for long requests.
const GROWTH_MAX: u64 = 16 << 20;
/// Memory of the handshakes that a daemon has under way at most.
const HANDSHAKES_BYTES: u64 = 64 << 20;
/// Random bytes for each port.
const NOISE_BYTES: usize = 10_000_000;

/// Pseudo-random bytes, the same in every run, so that a failure repeats.
struct Noise(u64);

impl Noise {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(len + 8);
        while bytes.len() < len {
            bytes.extend_from_slice(&self.next().to_le_bytes());
        }
        bytes.truncate(len);
        bytes
    }
}

/// Opens a connection without a handshake.
fn dial(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap_or_else(|e| panic!("{address}: {e}"));
    stream.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    stream.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    stream
}

/// Sends [`NOISE_BYTES`] random bytes. When the daemon closes a connection, the next one goes on.
fn flood(address: &str, noise: &mut Noise) {
    let bytes = noise.bytes(NOISE_BYTES);
    let mut at = 0;
    let mut connections = 0;
    while at < bytes.len() {
        let mut stream = dial(address);
        connections += 1;
        while at < bytes.len() {
            let piece = &bytes[at..bytes.len().min(at + (64 << 10))];
            match stream.write(piece) {
                Ok(sent) if sent > 0 => at += sent,
                _ => break,
            }
        }
        let _ = stream.shutdown(Shutdown::Write);
        let _ = stream.read(&mut [0; 4096]);
    }
    eprintln!("{address}: {NOISE_BYTES} random bytes over {connections} connections");
}

/// Connects to a daemon and completes the handshake, as a mount does.
fn connect_as_mount(address: &str) -> TcpStream {
    let mut stream = dial(address);
    let hello = pb::Hello { role: pb::NodeRole::Client as i32, node: 1, ..pb::Hello::default() };
    stream.write_all(&encode(Head::bare(Kind::Hello, 0), &hello.encode_to_vec())).unwrap();
    let mut decoder = Decoder::new(FrameLimits::FULL);
    let end = Instant::now() + Duration::from_secs(5);
    loop {
        if let Some(frame) = decoder.next_frame().unwrap() {
            assert_eq!(frame.kind, Kind::Hello, "{frame:?}");
            return stream;
        }
        let mut piece = [0; 512];
        let n = stream.read(&mut piece).unwrap_or(0);
        assert!(n > 0 && Instant::now() < end, "{address} does not answer the hello");
        bytes::BufMut::put_slice(&mut decoder.target(), &piece[..n]);
    }
}

/// A header with a right checksum that claims these lengths.
fn claiming(kind: Kind, method: u16, id: u64, body_len: usize, payload_len: usize) -> Vec<u8> {
    let head = Head { method, deadline_ms: 1000, ..Head::bare(kind, id) };
    let mut bytes = encode(head, &[]).to_vec();
    bytes[24..28].copy_from_slice(&(body_len as u32).to_le_bytes());
    bytes[28..32].copy_from_slice(&(payload_len as u32).to_le_bytes());
    let crc = crc32c(&bytes[..HEADER_BYTES - 4]);
    bytes[HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Sends the bytes. The daemon may close the connection at any time.
fn send(stream: &mut TcpStream, bytes: &[u8]) {
    let _ = stream.write_all(bytes);
}

/// Sends frames with random bodies but right lengths and checksums, so that they reach the handlers
/// of all calls.
fn valid_frames(address: &str, noise: &mut Noise) {
    for (method, _) in calls::all() {
        let mut stream = connect_as_mount(address);
        for (id, len) in [(1, 0), (2, 1), (3, 40), (4, 5000), (5, 1 << 20)] {
            let head = Head { method, deadline_ms: 1000, ..Head::bare(Kind::Request, id) };
            let body = noise.bytes(len);
            send(&mut stream, &encode(head, &body));
        }
        let _ = stream.read(&mut [0; 4096]);
    }
    for kind in [Kind::Reply, Kind::Refusal, Kind::Hello, Kind::Cancel, Kind::Ping, Kind::Pong] {
        let mut stream = connect_as_mount(address);
        let body = noise.bytes(3000);
        send(&mut stream, &encode(Head { method: 3, ..Head::bare(kind, 9) }, &body));
        let _ = stream.read(&mut [0; 4096]);
    }
}

/// Sends headers that claim lengths from 0 to beyond the limit, and then a different number of
/// bytes.
fn frames_with_wrong_lengths(address: &str, noise: &mut Noise) {
    let most = FrameLimits::FULL;
    let sizes = [0, 1, 4096, most.body, most.payload, most.payload + 1, u32::MAX as usize];
    for method in [calls::Append::METHOD, calls::RaftAppend::METHOD, calls::SubmitBatch::METHOD] {
        for body in sizes {
            for payload in sizes {
                let mut stream = connect_as_mount(address);
                send(&mut stream, &claiming(Kind::Request, method, 7, body, payload));
                let len = [0, 100, 70_000][(noise.next() % 3) as usize];
                let follow = noise.bytes(len);
                send(&mut stream, &follow);
                let _ = stream.shutdown(Shutdown::Write);
                let _ = stream.read(&mut [0; 4096]);
            }
        }
    }
}

/// Sends several frames of the largest size at once. Some are complete. Others lack their last
/// byte, and their connections stay open.
fn longest_frames(address: &str, noise: &mut Noise) {
    let most = FrameLimits::REQUESTS;
    let bytes = Arc::new(noise.bytes(most.body + most.payload));
    let frames = [
        (calls::Append::METHOD, 0, most.payload),
        (calls::SubmitBatch::METHOD, most.body, 0),
        (calls::RaftSnapshot::METHOD, 0, most.payload),
        (calls::Stat::METHOD, most.body, most.payload),
    ];
    let mut senders = Vec::new();
    for (number, (method, body, payload)) in frames.into_iter().cycle().take(12).enumerate() {
        let address = address.to_owned();
        let bytes = bytes.clone();
        let short = usize::from(number >= 4);
        senders.push(std::thread::spawn(move || {
            let mut stream = connect_as_mount(&address);
            send(&mut stream, &claiming(Kind::Request, method, 7, body, payload));
            send(&mut stream, &bytes[..body + payload - short]);
            stream
        }));
    }
    let held: Vec<TcpStream> = senders.into_iter().map(|sender| sender.join().unwrap()).collect();
    pause(300);
    drop(held);
}

/// Begins 5,000 TLS handshakes and keeps their connections open. An honest one succeeds meanwhile.
fn half_handshakes(address: &str, noise: &mut Noise) {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let half = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc], &noise.bytes(250)[..]].concat();
    let mut open = Vec::new();
    for number in 0..5000 {
        let mut stream = dial(address);
        send(&mut stream, &half);
        open.push(stream);
        // If the listener's queue overflows, the kernel makes this thread wait for a second.
        pause(if number % 50 == 0 { 10 } else { 0 });
    }
    assert!(
        handshake(address, &pb::Credential::draw(pb::NodeRole::Client)),
        "an honest peer is served"
    );
}

/// Shows certificates of 1 MB.
fn huge_certificates(address: &str, noise: &mut Noise) {
    let huge = pb::Credential {
        issuer: noise.bytes(1_000_000).into(),
        ..pb::Credential::draw(pb::NodeRole::Client)
    };
    assert!((0..20).all(|_| !handshake(address, &huge)), "the daemon refuses them");
}

/// Whether the daemon completes a handshake and answers what follows.
fn handshake(address: &str, own: &pb::Credential) -> bool {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let talk = async {
        let stream = tokio::net::TcpStream::connect(address).await?;
        let (mut stream, _) = mooseng_wire::tls::connect(stream, own, &[]).await?;
        let hello = pb::Hello { role: own.role, ..pb::Hello::default() };
        stream.write_all(&encode(Head::bare(Kind::Hello, 0), &hello.encode_to_vec())).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(talk)
        .is_ok()
}

/// Writes and reads files on the mount until `stop` is set, and counts them in `done`.
fn work(dir: &Path, stop: &AtomicBool, done: &AtomicU64) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    while !stop.load(Relaxed) {
        let number = done.fetch_add(1, Relaxed);
        let path = dir.join((number % 50).to_string());
        let data = vec![number as u8; [100, 20_000][(number % 2) as usize]];
        std::fs::write(&path, &data)?;
        assert!(std::fs::read(&path)? == data, "{} reads differently", path.display());
    }
    Ok(())
}

struct Target<'a> {
    name: &'static str,
    daemon: &'a Daemon,
    /// Address for frames.
    wire: String,
    /// Addresses for gRPC and metrics.
    other: Vec<String>,
}

#[test]
fn random_bytes_and_wrong_frames_harm_no_daemon() {
    // In clear the frames reach all handlers.
    attack_cluster(true);
}

#[test]
fn random_bytes_and_bad_handshakes_harm_no_daemon() {
    attack_cluster(false);
}

fn attack_cluster(in_clear: bool) {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("hostile", Options { in_clear, ..Options::new(1, 2) });
    let mount = cluster.mount("mount");
    let stop = AtomicBool::new(false);
    let done = AtomicU64::new(0);
    let targets = [
        Target {
            name: "master",
            daemon: cluster.masters[0].as_ref().unwrap(),
            wire: cluster.master_address(0),
            other: vec![cluster.master_grpc(0), cluster.master_metrics(0)],
        },
        Target {
            name: "chunkserver",
            daemon: cluster.chunkservers[0].as_ref().unwrap(),
            wire: cluster.chunkserver_address(0),
            other: vec![cluster.chunkserver_metrics(0)],
        },
    ];
    std::thread::scope(|scope| {
        let stopper = Stop(&stop);
        let worker = scope.spawn(|| work(&mount.path("work"), &stop, &done));
        // After this many files the daemons have as much memory as ordinary work needs.
        common::until("the worker has written files", 30, || {
            (done.load(Relaxed) > 200).then_some(())
        });
        for target in &targets {
            attack(target, &done, in_clear);
        }
        drop(stopper);
        worker.join().unwrap().expect("the worker sees no error");
    });
    // Every port still serves ordinary requests.
    cluster.wait_until_up();
    assert!(counters(&cluster.master_metrics(0))["master_operations"] > 100);
    assert!(counters(&cluster.chunkserver_metrics(0))["chunkserver_appends"] > 10);
}

type Attack = fn(&str, &mut Noise);

fn attack(target: &Target<'_>, done: &AtomicU64, in_clear: bool) {
    let Target { name: target, daemon, wire, other } = target;
    let pid = daemon.pid();
    let before = rss(pid);
    let mut noise = Noise(0x9e37_79b9_7f4a_7c15);
    let mut ports = vec![wire];
    ports.extend(other);
    let mut attacks: Vec<(&str, &String, Attack)> =
        ports.into_iter().map(|port| ("random bytes", port, flood as Attack)).collect();
    if in_clear {
        attacks.push(("valid frames with random bodies", wire, valid_frames));
        attacks.push(("frames with wrong lengths", wire, frames_with_wrong_lengths));
        attacks.push(("the longest frames", wire, longest_frames));
    } else {
        // All but the port of the counters speak TLS.
        for port in [wire].into_iter().chain(&other[..other.len() - 1]) {
            attacks.push(("half handshakes", port, half_handshakes));
            attacks.push(("huge certificates", port, huge_certificates));
        }
    }
    // A chunkserver has room for one more of the longest requests for its disk.
    let longest = (FrameLimits::REQUESTS.body + FrameLimits::REQUESTS.payload) as u64;
    let for_disk = if *target == "chunkserver" { 2 * longest } else { 0 };
    let most = GROWTH_MAX + if in_clear { for_disk } else { HANDSHAKES_BYTES };
    for (name, port, attack) in attacks {
        let peak = Peak::of(pid);
        let worked = done.load(Relaxed);
        let begun = Instant::now();
        attack(port, &mut noise);
        // The worker must have written files during the attack, or soon after a short one.
        common::until("the worker goes on", 10, || (done.load(Relaxed) > worked + 5).then_some(()));
        let peak = peak.end();
        let after = rss(pid);
        let grown = |now: u64| now.saturating_sub(before) >> 10;
        eprintln!(
            "{target} {port}, {name}: {:?}, grown by {} KiB, {} KiB at most, {} files written",
            begun.elapsed(),
            grown(after),
            grown(peak),
            done.load(Relaxed) - worked
        );
        assert!(
            peak < before + most,
            "{target}: {name} made its memory grow by {} KiB",
            grown(peak)
        );
    }
}
