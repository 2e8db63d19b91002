//! Reads configuration files, and names their format.

use super::ConfigError;
use clap::ValueEnum;
use std::io::Read;
use std::path::Path;

/// Size limit for one configuration file.
const FILE_BYTES_MAX: usize = 16 << 20;

/// The syntax of a configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Toml,
    Yaml,
    Json,
    Xml,
    Redis,
}

impl Format {
    /// The format that `--config-format` has `given`, or else the one that the extension names.
    /// Any other file is a `redis.conf`, because Redis accepts one of any name.
    pub(super) fn of(path: &Path, given: Option<Format>) -> Format {
        if let Some(format) = given {
            return format;
        }
        match path
            .extension()
            .unwrap_or_default()
            .to_ascii_lowercase()
            .to_str()
        {
            Some("json") => Format::Json,
            Some("yaml" | "yml") => Format::Yaml,
            Some("toml") => Format::Toml,
            Some("xml") => Format::Xml,
            _ => Format::Redis,
        }
    }
}

/// Reads a text file. Comment lines need not be valid UTF-8.
pub(super) fn read(path: &Path) -> Result<String, ConfigError> {
    let mut bytes = Vec::new();
    let result = decoding::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    if result.map_err(|error| ConfigError::read(path, error))? > FILE_BYTES_MAX {
        return Err(ConfigError::read(
            path,
            format!("the file is larger than {FILE_BYTES_MAX} bytes"),
        ));
    }
    if bytes.contains(&0) {
        let why =
            "the file has NUL bytes, as UTF-16 without a byte-order mark does; save it as UTF-8";
        return Err(ConfigError::read(path, why));
    }
    let is_invalid =
        |line: &[u8]| !line.trim_ascii_start().starts_with(b"#") && str::from_utf8(line).is_err();
    match bytes.split(|byte| *byte == b'\n').position(is_invalid) {
        Some(index) => Err(ConfigError::read(
            path,
            format!("line {} is not valid UTF-8", index + 1),
        )),
        None => Ok(String::from_utf8_lossy(&bytes).into_owned()),
    }
}
