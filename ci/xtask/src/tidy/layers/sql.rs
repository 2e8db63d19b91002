//! The SQL server: which of its crates may depend on which, and the layers of `sql/executor`.

use std::collections::BTreeSet;

use super::stack::{Layer, Stack};
use crate::tidy::scan::word_positions;
use crate::tidy::{File, Finding};

/// Each folder under `sql/`, and the others on which it may depend.
const CRATES: &[(&str, &[&str])] = &[
    ("types", &[]),
    ("syntax", &["types"]),
    ("storage", &["types"]),
    ("planner", &["syntax", "types"]),
    ("executor", &["planner", "storage", "syntax", "types"]),
    (
        "analytics",
        &["executor", "planner", "storage", "syntax", "types"],
    ),
    (
        "server",
        &["analytics", "executor", "planner", "storage", "types"],
    ),
];

pub(super) const EXECUTOR: Stack = Stack {
    folder: "sql/executor/src/",
    layers: &[
        Layer {
            name: "foundation",
            modules: &["foundation"],
        },
        Layer {
            name: "syntax",
            modules: &["syntax"],
        },
        Layer {
            name: "catalog",
            modules: &["catalog"],
        },
        Layer {
            name: "evaluation",
            modules: &["evaluation"],
        },
        Layer {
            name: "statements",
            modules: &["statements"],
        },
        Layer {
            name: "sessions",
            modules: &["sessions"],
        },
    ],
};

/// The rules that [`EXECUTOR`] does not express.
pub(super) fn check(files: &[File], found: &mut Vec<Finding>) {
    for file in files {
        check_manifest(file, found);
    }
    for module in EXECUTOR.layers.iter().flat_map(|layer| layer.modules) {
        let folder = format!("{}{module}/", EXECUTOR.folder);
        let layer: Vec<&File> = files
            .iter()
            .filter(|file| file.path.starts_with(&folder))
            .collect();
        check_added_methods(&layer, found);
    }
}

fn check_manifest(file: &File, found: &mut Vec<Finding>) {
    let Some(inside) = file.path.strip_prefix("sql/") else {
        return;
    };
    let Some(folder) = inside.strip_suffix("/Cargo.toml") else {
        return;
    };
    let Some((_, allowed)) = CRATES.iter().find(|(name, _)| *name == folder) else {
        let what = format!("`sql/{folder}` has no entry in tidy/layers/sql.rs");
        found.push(file.finding(1, "edge", what));
        return;
    };
    for (number, line) in (1..).zip(file.text.lines()) {
        // A dependency is a key of a table, or the end of a table's name.
        let key = line.rsplit("dependencies.").next().unwrap_or(line);
        let Some(rest) = key.strip_prefix("sql-") else {
            continue;
        };
        let dependency = rest.split(['.', ' ', '=', ']']).next().unwrap_or(rest);
        if !allowed.contains(&dependency) {
            let what = format!("`sql-{folder}` may not depend on `sql-{dependency}`");
            found.push(file.finding(number, "edge", what));
        }
    }
}

/// Calling a method needs no import. So a `pub(crate)` method that a layer adds to a type of a
/// lower one would let that lower layer call upward unnoticed.
fn check_added_methods(layer: &[&File], found: &mut Vec<Finding>) {
    let own_types: BTreeSet<&str> = layer.iter().flat_map(|file| declared_types(file)).collect();
    for file in layer {
        let mut foreign_type = None;
        for (number, line) in (1..).zip(file.code.lines()) {
            if let Some(name) = implemented_type(line) {
                foreign_type = Some(name).filter(|name| !own_types.contains(name));
            } else if line.starts_with('}') {
                foreign_type = None;
            } else if let Some(name) = foreign_type
                && line.starts_with("    pub(crate) ")
            {
                let what = format!(
                    "`{name}` belongs to a lower layer: use `pub(in ...)` or a free function"
                );
                found.push(file.finding(number, "layer", what));
            }
        }
    }
}

fn declared_types(file: &File) -> Vec<&str> {
    let mut names = Vec::new();
    for keyword in ["enum", "struct"] {
        for position in word_positions(&file.code, keyword) {
            names.push(first_identifier(&file.code[position + keyword.len()..]));
        }
    }
    names
}

/// The type of the top-level `impl` block that starts on this line, unless it implements a trait.
fn implemented_type(line: &str) -> Option<&str> {
    let mut header = line.strip_prefix("impl")?;
    if header.contains(" for ") {
        return None;
    }
    if header.starts_with('<') {
        (_, header) = header.split_once("> ")?;
    }
    Some(first_identifier(header))
}

fn first_identifier(code: &str) -> &str {
    let mut parts = code
        .trim_start()
        .split(|char: char| !char.is_alphanumeric() && char != '_');
    parts.next().unwrap_or("")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings for an executor that has every layer, and the given file.
    fn findings(path: &str, text: &str) -> Vec<String> {
        let mut files = vec![File::new("sql/executor/src/lib.rs", "")];
        for layer in EXECUTOR.layers {
            let path = format!("{}{}/mod.rs", EXECUTOR.folder, layer.name);
            files.push(File::new(&path, ""));
        }
        files.push(File::new(path, text));
        let mut found = Vec::new();
        EXECUTOR.check(&files, &mut found);
        check(&files, &mut found);
        found.iter().map(Finding::to_string).collect()
    }

    #[test]
    fn the_executor_imports_only_downward() {
        let import = "use crate::statements::routines;";
        assert!(findings("sql/executor/src/sessions/call.rs", import).is_empty());
        assert_eq!(
            findings("sql/executor/src/evaluation/call.rs", import).len(),
            1
        );
        assert_eq!(
            findings("sql/executor/src/catalog/call.rs", import).len(),
            1
        );
    }

    #[test]
    fn a_method_added_to_a_lower_type_stays_in_its_layer() {
        let path = "sql/executor/src/statements/triggers.rs";
        let exposed = "impl<'a> Context<'a> {\n    pub(crate) fn fire(&self) {}\n}\n";
        let found = findings(path, exposed);
        assert_eq!(found.len(), 1);
        assert!(found[0].starts_with(&format!("{path}:2: layer: `Context`")));

        let confined = exposed.replace("pub(crate)", "pub(in crate::statements)");
        assert!(findings(path, &confined).is_empty());
        let own_type = format!("pub(crate) struct Context<'a>(&'a str);\n{exposed}");
        assert!(findings(path, &own_type).is_empty());
    }

    #[test]
    fn a_crate_depends_only_on_the_listed_ones() {
        let path = "sql/storage/Cargo.toml";
        assert!(findings(path, "[dependencies]\nsql-types.workspace = true\n").is_empty());
        for manifest in [
            "[dependencies]\nsql-planner.workspace = true\n",
            "[dev-dependencies]\nsql-planner = { path = \"../planner\" }\n",
            "\n[dependencies.sql-planner]\n",
        ] {
            assert_eq!(
                findings(path, manifest),
                [format!(
                    "{path}:2: edge: `sql-storage` may not depend on `sql-planner`"
                )]
            );
        }
    }

    #[test]
    fn a_new_crate_needs_an_entry() {
        assert_eq!(findings("sql/common/Cargo.toml", "").len(), 1);
    }
}
