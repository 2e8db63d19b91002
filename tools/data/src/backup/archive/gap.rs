//! The file in the data directory by which a restarted server remembers the last gap in its
//! archive.

use persistence::archive::Gap;
use persistence::data_dir::replace;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::time::UNIX_EPOCH;

pub(super) const FILE_NAME: &str = "corewheel.archive-gap";
const FILE_BYTES_MAX: u64 = 128;

/// `None` if the archive has never had a gap.
pub(super) fn read(dir: &Path) -> io::Result<Option<Gap>> {
    let file = match File::open(dir.join(FILE_NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let modified = file
        .metadata()?
        .modified()?
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    // An empty or damaged file still shows that there was a gap.
    Ok(Some(decode(&bytes).unwrap_or(Gap {
        time_ms: modified.as_millis() as u64,
        is_open: true,
    })))
}

pub(super) fn write(dir: &Path, gap: Gap) -> io::Result<()> {
    let path = dir.join(FILE_NAME);
    let line = format!(
        "{} {}\n",
        gap.time_ms,
        if gap.is_open { "open" } else { "closed" }
    );
    match replace(&path, line.as_bytes()) {
        // A full volume is one cause of gaps, and an empty file needs no space.
        Err(_) if gap.is_open => fs::write(&path, []).and_then(|()| File::open(dir)?.sync_all()),
        result => result,
    }
}

fn decode(bytes: &[u8]) -> Option<Gap> {
    let (time_ms, state) = str::from_utf8(bytes)
        .ok()?
        .strip_suffix('\n')?
        .split_once(' ')?;
    let is_open = match state {
        "open" => true,
        "closed" => false,
        _ => return None,
    };
    Some(Gap {
        time_ms: time_ms.parse().ok()?,
        is_open,
    })
}
