//! The position file, from which an interrupted import resumes. It is replaced atomically and
//! records only acknowledged writes.

use super::expiry::Suspension;
use super::report::Tally;
use crate::ToolError;
use persistence::data_dir;
use serde::{Deserialize, Serialize};
use shards::rdb;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Format 2 added `started_empty` and `suspension`.
const FORMAT: u32 = 2;

/// The progress of an import.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    format: u32,
    /// Identifies the source: the files with their sizes and times, or the primary. Only the same
    /// source can be resumed.
    pub(crate) source: String,
    /// The index of the current file.
    pub(crate) part: usize,
    /// Bytes completed in that file, or in the primary's replication stream.
    pub(crate) at: u64,
    /// The database selected at that offset.
    pub(crate) db: u32,
    /// Non-idempotent commands are in flight, and it is unknown which of them were applied.
    pub(crate) unsure: bool,
    /// Set while the keys of an RDB file are read, and unset for commands.
    pub(crate) keys: Option<Keys>,
    /// The target had no keys when the import first started.
    #[serde(default)]
    pub(crate) started_empty: bool,
    /// The target's keys are those of a killed run, so they are replaced.
    #[serde(default)]
    pub(crate) replaces_own_keys: bool,
    #[serde(default)]
    pub(crate) suspension: Suspension,
    pub(crate) tally: Tally,
}

/// The state needed to resume inside an RDB file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Keys {
    crc: String,
    version: u16,
}

impl Position {
    pub(crate) fn start(source: String) -> Position {
        Position {
            format: FORMAT,
            source,
            part: 0,
            at: 0,
            db: 0,
            unsure: false,
            keys: None,
            started_empty: false,
            replaces_own_keys: false,
            suspension: Suspension::default(),
            tally: Tally::default(),
        }
    }

    /// The beginning of the same import, into the same target.
    pub(crate) fn rewind(self) -> Position {
        Position {
            started_empty: self.started_empty,
            replaces_own_keys: self.replaces_own_keys,
            ..Position::start(self.source)
        }
    }

    /// Records a position between two items of an RDB file.
    pub(crate) fn set_keys(&mut self, position: rdb::Position) {
        self.at = position.at;
        self.db = position.db;
        self.keys = Some(Keys {
            crc: format!("{:016x}", position.crc),
            version: position.version,
        });
    }

    /// Where to resume in an RDB file.
    pub(crate) fn keys(&self) -> Option<rdb::Position> {
        let keys = self.keys.as_ref()?;
        let crc = u64::from_str_radix(&keys.crc, 16).ok()?;
        Some(rdb::Position {
            at: self.at,
            crc,
            db: self.db,
            version: keys.version,
        })
    }
}

/// The position file, if one is used.
pub(crate) struct PositionFile(Option<PathBuf>);

impl PositionFile {
    pub(crate) fn new(path: Option<PathBuf>) -> PositionFile {
        PositionFile(path)
    }

    /// Loads the position of an interrupted import, if any.
    pub(crate) fn load(&self) -> Result<Option<Position>, ToolError> {
        let Some(path) = &self.0 else { return Ok(None) };
        let text = match fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                return Err(ToolError::new(format!(
                    "cannot read {}: {error}",
                    path.display()
                )));
            }
        };
        match toml::from_str::<Position>(&text) {
            Ok(position) if (1..=FORMAT).contains(&position.format) => Ok(Some(Position {
                format: FORMAT,
                ..position
            })),
            _ => Err(ToolError::new(format!(
                "{} is not a position file of this version; remove it to start over",
                path.display()
            ))),
        }
    }

    pub(crate) fn save(&self, position: &Position) -> Result<(), ToolError> {
        let Some(path) = &self.0 else { return Ok(()) };
        let text = toml::to_string(position)
            .map_err(|error| ToolError::new(format!("cannot encode the position: {error}")))?;
        let written = data_dir::replace(path, text.as_bytes());
        written.map_err(ToolError::step(format_args!(
            "cannot write {}",
            path.display()
        )))
    }

    /// Removes the file when there is nothing left to resume.
    pub(crate) fn remove(&self) -> Result<(), ToolError> {
        match self.0.as_ref().map(fs::remove_file) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(ToolError::new(
                format!("cannot remove the position file: {error}"),
            )),
            _ => Ok(()),
        }
    }

    pub(crate) fn path(&self) -> Option<&Path> {
        self.0.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_still_loads() {
        let folder = crate::tests::Folder::new("position-1");
        let path = folder.path().join("position");
        fs::write(
            &path,
            "format = 1\nsource = \"s\"\npart = 0\nat = 7\ndb = 3\nunsure = false\n[tally]\n",
        )
        .unwrap();
        assert_eq!(
            PositionFile::new(Some(path)).load().unwrap(),
            Some(Position {
                at: 7,
                db: 3,
                ..Position::start("s".into())
            })
        );
    }

    #[test]
    fn position_round_trips() {
        let mut position = Position::start("dump.rdb of 12 bytes".into());
        position.tally.db(3).stored = 7;
        position.tally.skip("list", "the target has no lists");
        let place = rdb::Position {
            at: 1234,
            crc: u64::MAX - 5,
            db: 3,
            version: 80,
        };
        position.set_keys(place);
        let read: Position = toml::from_str(&toml::to_string(&position).unwrap()).unwrap();
        assert_eq!(read, position);
        assert_eq!(read.keys(), Some(place));
    }
}
