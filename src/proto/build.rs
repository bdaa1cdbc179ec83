//! Turns `proto/` into Rust, with a protobuf compiler written in Rust: no protoc to install.

use prost::Message;
use std::path::PathBuf;

const ROOT: &str = "../../proto";
const PROTOS: [&str; 6] = [
    "etcdserverpb/rpc.proto",
    "v3lockpb/v3lock.proto",
    "v3electionpb/v3election.proto",
    "grpc/health/v1/health.proto",
    "leasepb/lease.proto",
    "detcd/raft.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed={ROOT}");
    let descriptors = protox::compile(PROTOS, [ROOT])?;
    let path = PathBuf::from(std::env::var("OUT_DIR")?).join("descriptors.bin");
    std::fs::write(&path, descriptors.encode_to_vec())?;
    tonic_build::configure()
        .file_descriptor_set_path(&path)
        .skip_protoc_run()
        // It would name paths that do not exist here, and cargo would rebuild every time.
        .emit_rerun_if_changed(false)
        .bytes(["."])
        .compile_protos(&PROTOS, &[ROOT])?;
    Ok(())
}
