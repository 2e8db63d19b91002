//! Persists the primary's address and whether a full sync is incomplete, so that a restart resumes
//! replication and never serves partial data.

use crate::data_dir::{DataDir, replace};
use config::settings::Origin;
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// The contents of the replication state file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateFile {
    /// The primary.
    pub origin: Origin,
    /// Whether a full sync is incomplete.
    pub is_half: bool,
    /// Whether the data lacks something that the primary has acknowledged. Not kept with `is_half`.
    pub has_skipped: bool,
}

/// The state file, if the data directory has one.
pub type SavedState = Option<StateFile>;

const WHOLE: &str = "whole";
const HALF: &str = "half";
const SKIPPED: &str = "skipped";

impl StateFile {
    /// Reads the state file in `dir`, if there is one.
    ///
    /// # Errors
    /// If it is unreadable or invalid.
    pub fn load(dir: &Path) -> io::Result<SavedState> {
        let text = match fs::read_to_string(DataDir::new(dir).following()) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let state_file = StateFile::parse(&text);
        state_file.map(Some).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, "invalid replication state file")
        })
    }

    fn parse(text: &str) -> Option<StateFile> {
        let (origin, state) = text.trim_end().split_once('\n')?;
        [WHOLE, HALF, SKIPPED]
            .contains(&state)
            .then_some(StateFile {
                origin: origin.parse().ok()?,
                is_half: state == HALF,
                has_skipped: state == SKIPPED,
            })
    }

    fn text(&self) -> String {
        let state = match (self.is_half, self.has_skipped) {
            (true, _) => HALF,
            (false, true) => SKIPPED,
            (false, false) => WHOLE,
        };
        format!("{}\n{state}\n", self.origin)
    }

    /// Writes the file durably.
    pub fn save(&self, dir: Option<&Path>) -> io::Result<()> {
        let Some(dir) = dir else { return Ok(()) };
        replace(&DataDir::new(dir).following(), self.text().as_bytes())
    }

    /// Removes the file durably.
    pub fn remove(dir: Option<&Path>) -> io::Result<()> {
        let Some(dir) = dir else { return Ok(()) };
        match fs::remove_file(DataDir::new(dir).following()) {
            Ok(()) => File::open(dir)?.sync_all(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_file_round_trips_and_rejects_invalid_text() {
        for (is_half, has_skipped) in [(false, false), (true, false), (false, true)] {
            let state_file = StateFile {
                origin: Origin {
                    host: "::1".into(),
                    port: 7,
                },
                is_half,
                has_skipped,
            };
            assert_eq!(StateFile::parse(&state_file.text()), Some(state_file));
        }
        for text in [
            "",
            "host 7",
            "host 7\nperhaps\n",
            "host\nwhole\n",
            "host 70000\nwhole\n",
        ] {
            assert_eq!(StateFile::parse(text), None, "{text:?}");
        }
    }
}
