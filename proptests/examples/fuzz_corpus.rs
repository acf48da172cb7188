//! `cargo run --example fuzz_corpus` writes the seeds of all decoders into the fuzzer's corpus.
//! Other files there stay.
#![expect(clippy::disallowed_methods, reason = "this program writes files of the repository")]

use mooseng_proptests::decoders::ALL;
use std::path::Path;

fn main() {
    for decoder in ALL {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(decoder.name);
        std::fs::create_dir_all(&dir).expect("a directory");
        for (number, seed) in (decoder.seeds)().into_iter().enumerate() {
            std::fs::write(dir.join(format!("seed-{number}")), &seed).expect("a file");
            println!("{} seed-{number}: {} bytes", decoder.name, seed.len());
        }
    }
}
