//! Generates code and descriptors from `proto/`: the `kvstore` service, and only the messages of the etcd API.

use protox::prost::Message;
use std::error::Error;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = protox::compile(["kvstore.proto"], ["proto"])?;
    std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("kvstore.bin"), files.encode_to_vec())?;
    tonic_prost_build::configure().build_client(false).build_transport(false).compile_fds(files)?;

    let mut compiler = protox::Compiler::new(["proto"])?;
    let files = compiler.include_imports(true).open_files(["etcd/lock.proto", "etcd/election.proto"])?.file_descriptor_set();
    std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("etcd.bin"), files.encode_to_vec())?;
    tonic_prost_build::configure().build_client(false).build_server(false).bytes(".").compile_fds(files)?;
    Ok(())
}
