//! The `disk-limit` file of a data directory, which holds the last configured value of that
//! setting.
//!
//! Without the disk tier, an evicting policy would drop all that does not fit in memory. A start
//! that omits the setting therefore takes it from this file. Recovery writes the file, once it has
//! the directory's lock.

use crate::ConfigError;
use crate::args::human_bytes;
use crate::settings::DISK_LIMIT_PER_CORE_MIN;
use crate::settings::Settings;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The file's name.
pub const FILE_NAME: &str = "disk-limit";

/// Starts the file's only line, and distinguishes it from a user's file of the same name.
const PREFIX: &str = "corewheel disk-limit ";

/// What the file must contain, or `None` if the directory never had the setting.
pub fn file_text(settings: &Settings) -> Option<String> {
    let bytes = settings.disk_limit?;
    Some(format!("{PREFIX}{bytes}\n"))
}

/// Takes the directory's value unless the setting is configured, and validates the result.
pub(crate) fn resolve(settings: &mut Settings) -> Result<(), ConfigError> {
    let remembered = settings.dir.as_deref().map(load).transpose()?.flatten();
    settings.disk_limit = settings.disk_limit.or(remembered);
    let bytes = settings.disk_limit_bytes();
    let bytes_min = DISK_LIMIT_PER_CORE_MIN * settings.cpus.len() as u64;
    Err(ConfigError::Conflict(match bytes {
        0 if settings.spills_all => "disk-spill-all needs --disk-limit".into(),
        0 => return Ok(()),
        _ if settings.dir.is_none() => "--disk-limit needs --dir".into(),
        _ if bytes < bytes_min => format!(
            "--disk-limit must be at least {} for each core",
            human_bytes(DISK_LIMIT_PER_CORE_MIN)
        ),
        _ => return Ok(()),
    }))
}

fn load(dir: &Path) -> Result<Option<u64>, ConfigError> {
    let path = dir.join(FILE_NAME);
    let contents = match fs::read(&path) {
        Ok(contents) => contents,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ConfigError::read(&path, error)),
    };
    let why = "it is damaged, or is not Corewheel's, which needs that name; move it away, and set \
        --disk-limit if the directory had one";
    parse(&contents)
        .map(Some)
        .ok_or_else(|| ConfigError::read(&path, why))
}

/// Zeros pad the line, because the file is written with direct I/O.
fn parse(contents: &[u8]) -> Option<u64> {
    let line = str::from_utf8(contents).ok()?.trim_end_matches('\0');
    line.strip_circumfix(PREFIX, '\n')?.parse().ok()
}
