//! Writes the support bundle as a `.tar.gz` that only its owner can read. Never overwrites an
//! existing file.

use crate::ToolError;
use flate2::Compression;
use flate2::write::GzEncoder;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const FOLDER: &str = "corewheel-support";

/// Writes the files, given by name and text.
pub(super) fn write(path: &Path, files: &[(&str, String)], now_s: u64) -> Result<(), ToolError> {
    let failed = || ToolError::step(format!("cannot write {}", path.display()));
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(failed())?;
    let mut out = GzEncoder::new(file, Compression::default());
    put_all(&mut out, files, now_s)
        .and_then(|()| out.finish()?.sync_all())
        .map_err(failed())
}

fn put_all(out: &mut impl Write, files: &[(&str, String)], now_s: u64) -> io::Result<()> {
    let mut archive = tar::Builder::new(out);
    for (name, text) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(now_s);
        archive.append_data(&mut header, format!("{FOLDER}/{name}"), text.as_bytes())?;
    }
    archive.finish()
}
