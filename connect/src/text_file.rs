//! Reads the small text files that options name: passwords, certificates and keys.

use crate::error::{Error, Result};
use std::fmt::Display;
use std::io::Read;
use std::path::Path;

const FILE_BYTES_MAX: u64 = 16 << 20;

/// The contents need not be UTF-8: a PEM file can have comments in any encoding.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    decoding::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| invalid(path, error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(invalid(path, "the file is larger than 16 MiB"));
    }
    if bytes.contains(&0) {
        return Err(invalid(path, "expected a text file, but found binary data"));
    }
    Ok(bytes)
}

/// The first line.
pub(crate) fn read_password(path: &Path) -> Result<String> {
    let text =
        String::from_utf8(read(path)?).map_err(|_| invalid(path, "the file is not valid UTF-8"))?;
    match text.lines().next().unwrap_or_default() {
        "" => Err(invalid(path, "the password (first line) is empty")),
        // It would be sent to the server, and the login would fail without naming the file.
        line if line.starts_with("-----BEGIN ") => Err(invalid(
            path,
            "expected a password, but found a PEM certificate or key",
        )),
        line => Ok(line.to_owned()),
    }
}

pub(crate) fn invalid(path: &Path, reason: impl Display) -> Error {
    Error::Usage(format!("{}: {reason}", path.display()))
}
