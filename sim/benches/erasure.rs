//! Measures how fast parity is encoded and shards are rebuilt:
//! `cargo bench --features sim --bench erasure`.

mod timing;

use mooseng_core::erasure::{Codec, Layout};
use mooseng_sim_world::rng::Rng;
use std::hint::black_box;
use timing::measure;

/// Bytes of each shard. Clients and chunkservers call the codec with shards of about this size.
const SHARD_BYTES: usize = 1 << 20;

fn main() {
    for (data, parity) in [(4, 2), (8, 3)] {
        let codec = Codec::new(Layout::new(data, parity).expect("a possible layout"));
        let k = codec.layout().data();
        let mut rng = Rng::new(1);
        let shards: Vec<Vec<u8>> =
            (0..k).map(|_| (0..SHARD_BYTES).map(|_| rng.u64() as u8).collect()).collect();
        let cells: Vec<&[u8]> = shards.iter().map(Vec::as_slice).collect();
        let mut parity = codec.encode(&cells);
        let layout = codec.layout();
        let amount = (((k * SHARD_BYTES) >> 20) as u64, "MiB");
        let mut outputs: Vec<&mut [u8]> = parity.iter_mut().map(Vec::as_mut_slice).collect();
        measure(&format!("encode {layout}"), amount, || {
            codec.encode_into(black_box(&cells), &mut outputs);
        });
        // Rebuilds the first data shard from the others and the first parity shard, as degraded
        // reads and repair do.
        let sources: Vec<usize> = (1..=k).collect();
        let combination = codec.combination(&sources, 0).expect("k sources");
        let given: Vec<&[u8]> = cells[1..].iter().copied().chain([parity[0].as_slice()]).collect();
        let mut out = vec![0; SHARD_BYTES];
        combination.apply(&given, &mut out);
        assert!(out == shards[0], "the rebuilt shard has the bytes of the first one");
        measure(&format!("rebuild one shard of {layout}"), amount, || {
            combination.apply(black_box(&given), &mut out);
        });
    }
}
