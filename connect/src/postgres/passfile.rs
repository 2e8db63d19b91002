//! libpq's password file, whose lines are `host:port:database:user:password`.

use crate::text_file;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const GROUP_AND_OTHERS: u32 = 0o077;

pub(super) fn default_path() -> Option<PathBuf> {
    let in_home = || Some(std::env::home_dir()?.join(".pgpass"));
    std::env::var_os("PGPASSFILE")
        .map(Into::into)
        .or_else(in_home)
}

/// Like libpq, ignores a file that is missing or that others can access.
pub(super) fn find(path: &Path, login: [&str; 4]) -> Option<String> {
    if path.metadata().ok()?.permissions().mode() & GROUP_AND_OTHERS != 0 {
        log!(
            "warning: ignoring {}, which others can access",
            path.display()
        );
        return None;
    }
    let text = text_file::read(path).ok()?;
    String::from_utf8_lossy(&text)
        .lines()
        .find_map(|line| password_in(line, login))
}

/// A field of `*` matches anything, and a backslash escapes the next character.
pub(crate) fn password_in(mut line: &str, login: [&str; 4]) -> Option<String> {
    for wanted in login {
        line = match line.strip_prefix("*:") {
            Some(rest) => rest,
            None => {
                let (field, rest) = split_field(line);
                rest.filter(|_| field == wanted)?
            }
        };
    }
    Some(split_field(line).0).filter(|password| !password.is_empty())
}

/// Returns the first field, and what follows its colon if it has one.
fn split_field(text: &str) -> (String, Option<&str>) {
    let mut field = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' => return (field, Some(characters.as_str())),
            '\\' => field.push(characters.next().unwrap_or('\\')),
            _ => field.push(character),
        }
    }
    (field, None)
}
