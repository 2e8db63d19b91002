//! The timeline file, by which a directory knows that it has *forked*: it is a copy, or has gone
//! back in time.
//!
//! The file records its own creation time, which no file copy preserves. The server turns a fork
//! into system records when it leads. See `docs/internals/backups.md`.

use crate::data_dir::{create_private, unfinished};
use base::clock::boot;
use serde::{Deserialize, Serialize};
use shards::wal::NodeId;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

pub const FILE_NAME: &str = "corewheel.timeline";
const FORMAT_VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 4096;

/// The default is that of a directory that has never forked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// Replaces the node ID in a backup store.
    backup_id: Option<[u8; 16]>,
    /// When it last forked, or zero.
    pub forked_ms: u64,
    /// The lowest [counter floor](crate::counter_floor).
    pub counter_floor: u64,
}

/// What happens to revisions, fencing tokens and IDs when data goes back in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counters {
    Raise,
    Keep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Contents {
    version: u32,
    file: FileIdentity,
    timeline: Timeline,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileIdentity {
    inode: u64,
    created_ns: Option<u64>,
}

impl Timeline {
    /// Reads a directory's timeline, and forks it if the directory is a copy.
    pub fn open(dir: &Path) -> io::Result<Timeline> {
        Timeline::open_with(dir, Counters::Raise)
    }

    /// Like [`Timeline::open`], for a tool whose user chooses what happens to a copy's counters.
    pub fn open_with(dir: &Path, counters: Counters) -> io::Result<Timeline> {
        let (timeline, is_original) = read(dir).map_err(about(dir))?;
        if is_original {
            return Ok(timeline);
        }
        let numbers = match counters {
            Counters::Raise => "continue above all that the original has issued",
            Counters::Keep => "may repeat those of the original",
        };
        tracing::warn!(
            "{} is a copy, or its {FILE_NAME} is damaged; its backups get a new node ID, and its \
             revisions, fencing tokens and job IDs {numbers}",
            dir.display()
        );
        let forked = timeline.renamed().forked(boot::now().wall.0, counters);
        forked.save(dir).map(|()| forked)
    }

    /// The ID of a directory's backups, unless that is its node ID. A copy that no server has
    /// opened still has the original's.
    pub fn backup_id(dir: &Path) -> io::Result<Option<NodeId>> {
        let (timeline, _) = read(dir).map_err(about(dir))?;
        Ok(timeline.backup_id.map(NodeId))
    }

    /// Separates its backups from those made so far.
    pub fn renamed(self) -> Timeline {
        let id = u128::from(boot::entropy()) << u64::BITS | u128::from(boot::entropy());
        Timeline {
            backup_id: Some(id.to_le_bytes()),
            ..self
        }
    }

    /// No counter advances faster than once a microsecond, so the time in microseconds exceeds all
    /// that were issued, even lost ones.
    pub fn forked(self, now_ms: u64, counters: Counters) -> Timeline {
        let forked_ms = now_ms.max(self.forked_ms) + 1;
        let counter_floor = if counters == Counters::Raise {
            forked_ms * 1000
        } else {
            self.counter_floor
        };
        Timeline {
            forked_ms,
            counter_floor,
            ..self
        }
    }

    /// Replaces the file atomically and durably.
    pub fn save(self, dir: &Path) -> io::Result<()> {
        let path = dir.join(FILE_NAME);
        let write = || {
            let mut file = create_private(&unfinished(&path))?;
            let contents = Contents {
                version: FORMAT_VERSION,
                file: FileIdentity::of(&file)?,
                timeline: self,
            };
            file.write_all(contents.encode().as_bytes())?;
            file.sync_all()?;
            fs::rename(unfinished(&path), &path)?;
            File::open(dir)?.sync_all()
        };
        write().map_err(about(dir))
    }
}

/// Also returns whether the file is the one that was written. A damaged one cannot prove that.
fn read(dir: &Path) -> io::Result<(Timeline, bool)> {
    let path = dir.join(FILE_NAME);
    // Recovery reports a directory that cannot be read.
    if !path.exists() {
        return Ok((Timeline::default(), true));
    }
    let file = File::open(path)?;
    let identity = FileIdentity::of(&file)?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    match Contents::decode(&bytes) {
        Some(Contents {
            version: FORMAT_VERSION,
            file,
            timeline,
        }) => Ok((timeline, file.is_same(identity))),
        Some(_) => Err(io::Error::new(
            ErrorKind::InvalidData,
            "unsupported format version; use a newer release",
        )),
        None => Ok((Timeline::default(), false)),
    }
}

fn about(dir: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| {
        io::Error::new(
            error.kind(),
            format!("{}: {error}", dir.join(FILE_NAME).display()),
        )
    }
}

impl Contents {
    fn encode(&self) -> String {
        let json = serde_json::to_string(self).expect("plain data");
        format!("{json}\n{}", checksum_line(&json))
    }

    fn decode(bytes: &[u8]) -> Option<Contents> {
        let (json, checksum) = str::from_utf8(bytes).ok()?.split_once('\n')?;
        serde_json::from_str(json)
            .ok()
            .filter(|_| checksum == checksum_line(json))
    }
}

fn checksum_line(json: &str) -> String {
    format!("crc32c {:08x}\n", crc32c::crc32c(json.as_bytes()))
}

impl FileIdentity {
    fn of(file: &File) -> io::Result<FileIdentity> {
        let metadata = file.metadata()?;
        let created = metadata
            .created()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(FileIdentity {
            inode: metadata.ino(),
            created_ns: created
                .map(|since| since.as_nanos() as u64)
                .filter(|ns| *ns > 0),
        })
    }

    fn is_same(self, other: FileIdentity) -> bool {
        match (self.created_ns, other.created_ns) {
            // Inode numbers are reused, and some file systems assign new ones at each mount.
            (Some(own_ns), Some(other_ns)) => own_ns == other_ns,
            _ => self.inode == other.inode,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_round_trip_and_any_damage_is_detected() {
        let timeline = Timeline {
            backup_id: Some([7; 16]),
            ..Timeline::default()
        }
        .forked(1000, Counters::Raise);
        let contents = Contents {
            version: FORMAT_VERSION,
            file: FileIdentity {
                inode: 5,
                created_ns: Some(6),
            },
            timeline,
        };
        let bytes = contents.encode().into_bytes();
        assert_eq!(Contents::decode(&bytes), Some(contents));
        for at in 0..bytes.len() {
            assert_eq!(Contents::decode(&bytes[..at]), None);
            for bit in 0..u8::BITS {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                assert_eq!(Contents::decode(&damaged), None, "byte {at}");
            }
        }
    }
}
