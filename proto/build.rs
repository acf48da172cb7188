//! Compiles the .proto files without protoc. protox parses them, and madsim's variant of tonic-build generates the
//! types and gRPC services: those of real builds in `OUT_DIR`, those of simulations in `OUT_DIR/sim`.

use prost::Message;
use std::path::PathBuf;

const FILES: [&str; 14] = [
    "proto/takeover.proto",
    "proto/objects.proto",
    "proto/usage.proto",
    "proto/history.proto",
    "proto/upkeep.proto",
    "proto/monitor.proto",
    "proto/trust.proto",
    "proto/fs.proto",
    "proto/raft.proto",
    "proto/chunk.proto",
    "proto/disk.proto",
    "proto/admin.proto",
    "proto/wire.proto",
    "proto/health.proto",
];
/// The crate of the programs has this script too, for these files.
const OF_PROGRAMS: [&str; 1] = ["../proto/csi.proto"];

#[expect(clippy::disallowed_methods, reason = "a build script writes into OUT_DIR")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (files, dir) = if env!("CARGO_PKG_NAME") == "mooseng" {
        (&FILES[..], "proto")
    } else {
        (&OF_PROGRAMS[..], "../proto")
    };
    for file in files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, [dir])?;
    let path = PathBuf::from(std::env::var("OUT_DIR")?).join("descriptors.bin");
    std::fs::write(&path, descriptors.encode_to_vec())?;
    tonic_build::configure()
        .bytes(["."])
        .btree_map(["."])
        // Few queries have a viewer, and a request may have many queries.
        .boxed(".mooseng.v1.Query.viewer")
        .boxed(".mooseng.v1.Query.query.keys")
        .boxed(".mooseng.v1.QueryResult.result.object")
        .boxed(".mooseng.v1.MakeVolumeOp.like")
        .file_descriptor_set_path(&path)
        .skip_protoc_run()
        .emit_rerun_if_changed(false)
        .compile_protos(files, &[dir])?;
    Ok(())
}
