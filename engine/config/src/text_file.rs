//! Reads configuration files and detects their encoding and format.

use super::ConfigError;
use base::text_file::strip_bom;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Size limit for one configuration file.
const FILE_BYTES_MAX: usize = 16 << 20;

/// The syntax of a configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Toml,
    Yaml,
    Json,
    Xml,
    Redis,
}

impl Format {
    /// Uses the extension if it names a format. Otherwise the file is TOML, unless it starts with
    /// `<` or with `name value`.
    pub(super) fn detect(path: &Path, text: &str) -> Format {
        let first = text
            .lines()
            .map(str::trim)
            .find(|line| !line.is_empty() && !line.starts_with('#'));
        let is_directive = first
            .and_then(|line| line.split_once([' ', '\t']))
            .is_some_and(|(name, value)| {
                !name.contains('=') && !value.trim_start().starts_with('=')
            });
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
            _ if text.trim_start().starts_with('<') => Format::Xml,
            _ if is_directive => Format::Redis,
            _ => Format::Toml,
        }
    }
}

/// Reads a UTF-8 file. Comment lines may use another encoding.
pub(super) fn read(path: &Path) -> Result<String, ConfigError> {
    let mut bytes = Vec::new();
    let result = File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    if result.map_err(|error| ConfigError::read(path, error))? > FILE_BYTES_MAX {
        return Err(ConfigError::read(
            path,
            format!("the file is larger than {FILE_BYTES_MAX} bytes"),
        ));
    }
    let bytes = strip_bom(&bytes).map_err(|reason| ConfigError::read(path, reason))?;
    let is_invalid =
        |line: &[u8]| !line.trim_ascii_start().starts_with(b"#") && str::from_utf8(line).is_err();
    match bytes.split(|byte| *byte == b'\n').position(is_invalid) {
        Some(index) => Err(ConfigError::read(
            path,
            format!("line {} is not valid UTF-8", index + 1),
        )),
        None => Ok(String::from_utf8_lossy(bytes).into_owned()),
    }
}
