//! Rules for every file: a header comment, a specific name, limits on length and width, and no
//! machine-specific paths.

use super::scan::{raw_string_lines, word_positions};
use super::{File, Finding};

/// Module names that do not describe their contents.
const VAGUE_NAMES: [&str; 9] = [
    "util",
    "utils",
    "utilities",
    "common",
    "helper",
    "helpers",
    "misc",
    "shared",
    "manager",
];

/// A longer file probably has two jobs.
const FILE_LINES_MAX: usize = 1_000;
/// rustfmt gives each argument and each call of a chain a line of its own.
const RUST_FILE_LINES_MAX: usize = 1_250;

/// rustfmt's width. It leaves longer comments, literals and macro bodies as they are.
const RUST_COLUMNS_MAX: usize = 100;

/// Top-level folders whose contents differ between machines.
const MACHINE_FOLDERS: [&str; 4] = ["home", "root", "Users", "work"];

/// Extensions of the source files whose length is limited.
const SOURCE_EXTENSIONS: [&str; 5] = [".rs", ".py", ".sh", ".js", ".mjs"];

pub(super) fn check(file: &File, found: &mut Vec<Finding>) {
    check_head(file, found);
    check_name(file, found);
    check_length(file, found);
    check_width(file, found);
    check_machine_paths(file, found);
}

fn check_head(file: &File, found: &mut Vec<Finding>) {
    if file.is_product() && !file.text.starts_with("//!") {
        found.push(file.finding(
            1,
            "head",
            "start with a `//!` comment on the file's purpose".to_string(),
        ));
    }
}

fn check_name(file: &File, found: &mut Vec<Finding>) {
    if !file.is_rust() {
        return;
    }
    let names = file.path.trim_end_matches(".rs").split('/');
    for name in names.filter(|name| VAGUE_NAMES.contains(name)) {
        found.push(file.finding(
            1,
            "name",
            format!("name this module after its contents, not `{name}`"),
        ));
    }
    for (index, line) in file.code.lines().enumerate() {
        for position in word_positions(line, "mod") {
            let name = line[position + 3..]
                .trim()
                .trim_end_matches([';', '{', ' ']);
            if line[position + 3..].contains('{') && VAGUE_NAMES.contains(&name) {
                found.push(file.finding(
                    index + 1,
                    "name",
                    format!("name this module after its contents, not `{name}`"),
                ));
            }
        }
    }
}

fn check_length(file: &File, found: &mut Vec<Finding>) {
    let lines = file.text.lines().count();
    let lines_max = if file.is_rust() {
        RUST_FILE_LINES_MAX
    } else {
        FILE_LINES_MAX
    };
    if SOURCE_EXTENSIONS
        .iter()
        .any(|extension| file.path.ends_with(extension))
        && lines > lines_max
    {
        found.push(file.finding(
            lines,
            "length",
            format!("{lines} lines; the limit is {lines_max}, so split the file by job"),
        ));
    }
}

fn check_width(file: &File, found: &mut Vec<Finding>) {
    if !file.is_rust() || file.path.contains("/generated/") {
        return;
    }
    let mut wide_lines: Vec<usize> = (1..)
        .zip(file.text.lines())
        .filter(|(_, text)| text.chars().count() > RUST_COLUMNS_MAX)
        .map(|(line, _)| line)
        .collect();
    if !wide_lines.is_empty() {
        // A raw string has no escape with which to continue a line.
        let exempt = raw_string_lines(&file.text);
        wide_lines.retain(|line| !exempt.contains(line));
    }
    for line in wide_lines {
        let what = format!("wrap this line at {RUST_COLUMNS_MAX} columns");
        found.push(file.finding(line, "width", what));
    }
}

fn check_machine_paths(file: &File, found: &mut Vec<Finding>) {
    let paths = MACHINE_FOLDERS.map(|folder| format!("/{folder}/"));
    for path in paths.iter().filter(|path| file.text.contains(*path)) {
        for (index, line) in file.text.lines().enumerate() {
            let alone = line.match_indices(path).any(|(position, _)| {
                let before = line[..position].chars().next_back().unwrap_or(' ');
                !before.is_alphanumeric() && !"._-}/*".contains(before)
            });
            if alone {
                found.push(file.finding(
                    index + 1,
                    "machine",
                    format!("`{path}…` is a machine-specific path"),
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::check_findings;
    use super::*;

    #[test]
    fn a_product_file_needs_a_header_comment() {
        check_findings(
            &[("shards/src/a.rs", "use std::fmt;\n")],
            &["shards/src/a.rs:1: head"],
        );
        check_findings(
            &[
                ("shards/src/a.rs", "//! Head.\n"),
                ("shards/tests/a.rs", "fn f() {}\n"),
            ],
            &[],
        );
    }

    #[test]
    fn a_vague_name_is_reported() {
        check_findings(
            &[("shards/src/util.rs", "//! Head.\n")],
            &["shards/src/util.rs:1: name"],
        );
        check_findings(
            &[("shards/src/common/x.rs", "//! Head.\n")],
            &["shards/src/common/x.rs:1: name"],
        );
        check_findings(
            &[("shards/src/x.rs", "//! Head.\nmod helpers {\n}\n")],
            &["shards/src/x.rs:2: name"],
        );
    }

    #[test]
    fn a_long_file_is_reported() {
        let text = format!("//! Head.\n{}", "\n".repeat(RUST_FILE_LINES_MAX));
        check_findings(
            &[("shards/src/x.rs", &text)],
            &["shards/src/x.rs:1251: length"],
        );
        let script = "\n".repeat(FILE_LINES_MAX + 1);
        check_findings(&[("ci/x.py", &script)], &["ci/x.py:1001: length"]);
        check_findings(&[("docs/perf/raw.json", &text)], &[]);
    }

    #[test]
    fn a_wide_line_is_reported_unless_a_raw_string_is_on_it() {
        let filler = "é".repeat(RUST_COLUMNS_MAX - 3);
        let lines = [
            format!("//!{filler}"),
            format!("/// {filler}"),
            format!("f(\"{filler}\");"),
            format!("f(br#\"\n{filler}{filler}\"#);"),
        ];
        check_findings(
            &[("shards/src/x.rs", &lines.join("\n"))],
            &["shards/src/x.rs:2: width", "shards/src/x.rs:3: width"],
        );
    }

    #[test]
    fn a_machine_specific_path_is_reported() {
        let path = format!("/{}/me/x", "home");
        check_findings(
            &[("docs/a.md", &format!("see {path}\n"))],
            &["docs/a.md:1: machine"],
        );
        check_findings(
            &[(
                "docs/a.md",
                "docs/work/x, https://x.example/home/y and $HOME/x\n",
            )],
            &[],
        );
    }
}
