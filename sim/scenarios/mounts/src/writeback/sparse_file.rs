//! Two mounts take turns with one sparse file. Writes, truncations and reads begin and end at the
//! edges of earlier writes, or a byte or a block away from them, so that gaps and overlaps are as
//! short as they can be.
//!
//! Checked: each read returns exactly the bytes of an array that got the same changes (O2), whether
//! the bytes are dirty, cached or evicted. This includes reads that the client answers from its
//! caches alone. Not checked: faults; concurrent calls.

use mooseng_client::{Client, Handle, SetAttr};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "sparse_file",
    about: "a sparse file with the shortest gaps and overlaps is read byte for byte",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["reads from the caches alone", "reads that the caches could not answer"],
    run: |seed| Box::pin(run(seed)),
};

const TURNS: usize = 6;
const STEPS: usize = 40;
/// Lengths of writes, and distances from an edge, bytes.
const SPANS: [usize; 7] = [0, 1, 2, 300, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1];

async fn run(seed: u64) {
    let day = CalmDay::new(seed).drawn_limits().begin().await;
    let program = day.program(1, takes_turns);
    program.ends(Duration::from_secs(200), "the program does not end").await;
}

async fn takes_turns(machine: Machine) -> [Arc<Client>; 2] {
    let mounts = [machine.mount().await, machine.mount().await];
    let mut file = File { bytes: Vec::new(), edges: vec![0], rng: machine.rng("file") };
    for client in mounts.iter().cycle().take(TURNS) {
        let (attr, handle) = create(client, "sparse").await;
        for _ in 0..STEPS {
            match file.rng.below(10) {
                0 => file.truncate(client, InodeId(attr.inode)).await,
                1 => client.drop_caches(),
                2 | 3 => calm(client.fsync(handle, false).await),
                _ => file.write(client, handle).await,
            }
            file.read(client, handle).await;
        }
        calm(client.flush(handle).await);
        client.release(handle).await;
    }
    mounts
}

/// What the file must hold.
struct File {
    bytes: Vec<u8>,
    /// Offsets at which writes have begun or ended.
    edges: Vec<usize>,
    rng: Rng,
}

impl File {
    fn near_an_edge(&mut self) -> usize {
        let edge = *self.rng.pick(&self.edges);
        let span = *self.rng.pick(&SPANS);
        if self.rng.chance(2, 3) { edge + span } else { edge.saturating_sub(span) }
    }

    async fn write(&mut self, client: &Client, handle: Handle) {
        let off = self.near_an_edge();
        let len = *self.rng.pick(&SPANS[1..]);
        let data: Vec<u8> = (0..len).map(|_| self.rng.u64() as u8 | 1).collect();
        self.bytes.resize(self.bytes.len().max(off + len), 0);
        self.bytes[off..off + len].copy_from_slice(&data);
        self.edges.extend([off, off + len]);
        calm(client.write(handle, off as u64, data.into()).await);
    }

    async fn truncate(&mut self, client: &Client, inode: InodeId) {
        let size = self.near_an_edge();
        self.bytes.resize(size, 0);
        let set = SetAttr { size: Some(size as u64), ..SetAttr::default() };
        calm(client.setattr(inode, set).await);
    }

    async fn read(&mut self, client: &Client, handle: Handle) {
        let a = self.near_an_edge();
        let b = self.near_an_edge();
        let off = a.min(b);
        let len = a.abs_diff(b);
        let cached = client.read_cached(handle, off as u64, len);
        stats::add("reads from the caches alone", u64::from(cached.is_some()));
        stats::add("reads that the caches could not answer", u64::from(cached.is_none()));
        let asked = calm(client.read(handle, off as u64, len).await);
        let size = self.bytes.len();
        let expected = &self.bytes[off.min(size)..(off + len).min(size)];
        if cached.into_iter().chain([asked]).any(|pieces| pieces.concat() != expected) {
            violation(
                Oracle::DataIntegrity,
                format!("{len} bytes at {off} of {size} are not what was written"),
            );
        }
    }
}
