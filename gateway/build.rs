//! Generates the gRPC service and its reflection descriptors from `proto/kvstore.proto`.

use protox::prost::Message;
use std::error::Error;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = protox::compile(["kvstore.proto"], ["proto"])?;
    std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("kvstore.bin"), files.encode_to_vec())?;
    tonic_prost_build::configure().build_client(false).build_transport(false).compile_fds(files)?;
    Ok(())
}
