//! The namespaces that a directory keeps: in a file of their own, one a line, replaced as a whole before a change holds.

use super::Namespaces;
use crate::config::settings::Settings;
use crate::persistence::data_dir::{DataDir, replace};
use std::fs;
use std::io;
use std::path::Path;

/// What this directory keeps; `None` if it has no such file.
///
/// # Errors
/// If it cannot be read, or says something else. The text names the file.
pub fn load(dir: &Path) -> Result<Option<Namespaces>, String> {
    let path = DataDir::new(dir).namespaces();
    let failed = |why: &dyn std::fmt::Display| format!("{}: {why}", path.display());
    match fs::read_to_string(&path) {
        Ok(text) => text.parse().map(Some).map_err(|why: String| failed(&why)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(&error)),
    }
}

/// Keeps what `next` says of namespaces, if that is something else than what was said, and if anything is kept here.
///
/// # Errors
/// If it cannot be written. Then it must not hold either.
pub(crate) fn keep(now: &Settings, next: &Settings) -> Result<(), String> {
    match &next.dir {
        Some(dir) if now.namespaces != next.namespaces => save(dir, &next.namespaces),
        _ => Ok(()),
    }
}

/// Keeps these from now on, durably.
///
/// # Errors
/// If they cannot be written. Then the directory keeps what it kept.
fn save(dir: &Path, namespaces: &Namespaces) -> Result<(), String> {
    let path = DataDir::new(dir).namespaces();
    let lines: String = namespaces.iter().map(|namespace| format!("{namespace}\n")).collect();
    replace(&path, lines.as_bytes()).map_err(|error| format!("{}: {error}", path.display()))
}
