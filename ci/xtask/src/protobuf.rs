//! Generates code and descriptors from `gateway/proto`. The output is committed, so that building
//! the server builds no protobuf compiler.

use protox::prost::Message;
use std::error::Error;
use std::fs;
use std::path::Path;

const SOURCES: &str = "gateway/proto";
const OUTPUT: &str = "gateway/proto/generated";

/// Rewrites the committed output.
pub(crate) fn update(root: &Path) -> Result<(), Box<dyn Error>> {
    generate(&root.join(SOURCES), &root.join(OUTPUT))
}

fn generate(sources: &Path, output: &Path) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(output)?;
    let builder = || {
        tonic_prost_build::configure()
            .out_dir(output)
            .build_client(false)
    };

    let kvstore = protox::compile(["kvstore.proto"], [sources])?;
    fs::write(output.join("kvstore.bin"), kvstore.encode_to_vec())?;
    builder().build_transport(false).compile_fds(kvstore)?;

    let mut compiler = protox::Compiler::new([sources])?;
    let etcd = compiler
        .include_imports(true)
        .open_files(["etcd/lock.proto", "etcd/election.proto"])?
        .file_descriptor_set();
    fs::write(output.join("etcd.bin"), etcd.encode_to_vec())?;
    // The gateway routes etcd's calls itself, so it needs only the messages.
    builder().build_server(false).bytes(".").compile_fds(etcd)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::ffi::OsString;

    fn contents(directory: &Path) -> BTreeMap<OsString, Vec<u8>> {
        let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
        entries
            .map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap()))
            .collect()
    }

    #[test]
    fn the_committed_output_is_current() {
        let root = crate::root();
        let fresh = tempfile::tempdir().unwrap();
        generate(&root.join(SOURCES), fresh.path()).unwrap();
        let is_current = contents(fresh.path()) == contents(&root.join(OUTPUT));
        assert!(
            is_current,
            "{OUTPUT} is outdated: delete it and run `cargo xtask protobuf`"
        );
    }
}
