//! The repository's rules, checked on source text. A finding names the file, the line, the rule and
//! the fix.
//!
//! [`findings`] does no I/O, so each rule is tested on a file in memory that breaks it.
//!
//! | Module | Checks |
//! | --- | --- |
//! | [`edges`] | Dependencies between crates |
//! | [`layers`] | Dependencies between the modules of a crate |
//! | [`purity`] | I/O and clocks in deterministic code, `unsafe`, unfinished code |
//! | [`shape`] | A file's header, name, length and width; machine-specific paths |
//! | [`budgets`] | Import cycles and nonstandard wording |
//! | [`command_names`] | Decisions by a command's name outside the command table |

use std::fmt;
use std::fs;
use std::path::Path;

mod budgets;
mod command_names;
mod edges;
mod layers;
mod purity;
mod scan;
mod shape;

/// A text file of the workspace. `path` is relative to its root, with forward slashes.
#[derive(Debug)]
pub(crate) struct File {
    path: String,
    text: String,
    /// `text` with comments and literals blanked; empty unless the file is Rust.
    code: String,
}

impl File {
    fn new(path: &str, text: &str) -> File {
        let code = if path.ends_with(".rs") {
            scan::code_only(text)
        } else {
            String::new()
        };
        File {
            path: path.to_string(),
            text: text.to_string(),
            code,
        }
    }

    fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Whether the file is part of a library or binary, not of a test, example or benchmark.
    fn is_product(&self) -> bool {
        self.is_rust() && self.path.contains("/src/")
    }

    fn finding(&self, line: usize, rule: &'static str, what: String) -> Finding {
        Finding {
            path: self.path.clone(),
            line,
            rule,
            what,
        }
    }
}

/// One broken rule at one place. Lines count from 1.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    path: String,
    line: usize,
    rule: &'static str,
    what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}:{}: {}: {}",
            self.path, self.line, self.rule, self.what
        )
    }
}

/// Every finding of every rule.
pub(crate) fn findings(files: &[File]) -> Vec<Finding> {
    let mut found = file_findings(files);
    found.extend(budgets::check(files));
    found.extend(layers::check(files));
    found
}

/// The findings of the rules that read one file at a time, in the order of the files.
fn file_findings(files: &[File]) -> Vec<Finding> {
    let mut found = Vec::new();
    for file in files {
        command_names::check(file, &mut found);
        edges::check(file, &mut found);
        purity::check(file, &mut found);
        shape::check(file, &mut found);
    }
    found
}

/// Folders of build output, installed packages and caches.
const FOLDERS_SKIPPED: [&str; 5] = [".git", "target", "node_modules", ".venv", "__pycache__"];

/// Reads every text file under `root`, in the order of their paths.
pub(crate) fn read_files(root: &Path) -> Result<Vec<File>, String> {
    let mut files = Vec::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        let entries =
            fs::read_dir(&folder).map_err(|cause| format!("read {}: {cause}", folder.display()))?;
        for entry in entries {
            let entry = entry.map_err(|cause| format!("read {}: {cause}", folder.display()))?;
            let path = entry.path();
            let name = entry.file_name();
            let kind = entry
                .file_type()
                .map_err(|cause| format!("read {}: {cause}", path.display()))?;
            if kind.is_dir() {
                if !FOLDERS_SKIPPED.iter().any(|skipped| name == *skipped) {
                    folders.push(path);
                }
                continue;
            }
            if !kind.is_file() || name == ".git" {
                continue;
            }
            let bytes =
                fs::read(&path).map_err(|cause| format!("read {}: {cause}", path.display()))?;
            // Binary files, such as images and fixtures, are not checked.
            let Ok(text) = String::from_utf8(bytes) else {
                continue;
            };
            let relative = path.trim_prefix(root).to_string_lossy().replace('\\', "/");
            files.push(File::new(&relative, &text));
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

/// Checks that `files` break exactly the `expected` rules, each given as `path:line: rule`.
#[cfg(test)]
fn check_findings(files: &[(&str, &str)], expected: &[&str]) {
    let files: Vec<File> = files
        .iter()
        .map(|(path, text)| File::new(path, text))
        .collect();
    let found: Vec<String> = file_findings(&files)
        .iter()
        .map(|found| format!("{}:{}: {}", found.path, found.line, found.rule))
        .collect();
    assert_eq!(found, expected);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_shows_its_location_rule_and_message() {
        let finding = File::new("a/src/b.rs", "").finding(7, "rule", "what".to_string());
        assert_eq!(finding.to_string(), "a/src/b.rs:7: rule: what");
    }
}
