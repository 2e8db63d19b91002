//! Ordered layers of a crate's top-level modules: a module may import its own layer and those
//! below it.
//!
//! An import is a path that starts at the crate root, with `crate` or with enough `super`s. A name
//! that the root re-exports counts as the module that it comes from. The root itself,
//! programs under `bin` and tests may import anything.

use std::collections::{BTreeMap, BTreeSet};

use syn::{Item, UseTree};

use crate::tidy::edges::{NamedPath, paths};
use crate::tidy::scan::word_positions;
use crate::tidy::{File, Finding};

/// The layers of one crate.
pub(super) struct Stack {
    /// The folder of the crate's `lib.rs` or `main.rs`, with a final slash.
    pub(super) folder: &'static str,
    /// The lowest layer comes first. Each top-level module is in exactly one layer.
    pub(super) layers: &'static [Layer],
}

/// Top-level modules that may import each other.
pub(super) struct Layer {
    pub(super) name: &'static str,
    pub(super) modules: &'static [&'static str],
}

const RULE: &str = "layer";

/// In order of preference.
const ROOT_FILES: [&str; 2] = ["lib.rs", "main.rs"];

/// Top-level names that belong to no layer.
const UNLAYERED: [&str; 3] = ["bin", "lib", "main"];

/// Files and folders with these names hold only test code.
const TEST_MODULES: [&str; 2] = ["test_support", "tests"];

impl Stack {
    pub(super) fn check(&self, files: &[File], found: &mut Vec<Finding>) {
        let root = ROOT_FILES.iter().find_map(|name| {
            let path = format!("{}{name}", self.folder);
            files.iter().find(|file| file.path == path)
        });
        let Some(root) = root else {
            found.push(Finding {
                path: self.folder.to_owned(),
                line: 1,
                rule: RULE,
                what: "this folder has a table in tidy/layers, but no crate root".to_owned(),
            });
            return;
        };

        let root_names = RootNames::new(root);
        let mut existing = BTreeSet::new();
        for file in files {
            if let Some(module_path) = self.layered_module_path(file) {
                existing.insert(module_path[0]);
                self.check_file(file, &module_path, &root_names, found);
            }
        }
        self.check_table(root, &existing, found);
    }

    /// The path from the crate root to the module in `file`, unless the rules do not apply to it.
    fn layered_module_path<'a>(&self, file: &'a File) -> Option<Vec<&'a str>> {
        let relative = file.path.strip_circumfix(self.folder, ".rs")?;
        let relative = relative.trim_suffix("/mod");
        let module_path: Vec<&str> = relative.split('/').collect();
        let is_test = module_path.iter().any(|name| TEST_MODULES.contains(name));
        if is_test || UNLAYERED.contains(&module_path[0]) {
            return None;
        }
        Some(module_path)
    }

    fn check_file(
        &self,
        file: &File,
        module_path: &[&str],
        root_names: &RootNames,
        found: &mut Vec<Finding>,
    ) {
        let module = module_path[0];
        let Some(level) = self.level_of(module) else {
            let what = format!("`{module}` has no layer in tidy/layers");
            found.push(file.finding(1, RULE, what));
            return;
        };

        let code = without_test_items(&file.code);
        for NamedPath { line, first } in root_paths(&code, module_path.len()) {
            let imported = root_names.source_of(&first);
            let what = match self.level_of(imported) {
                Some(imported_level) if imported_level > level => format!(
                    "`{module}` ({}) may not import `{imported}` ({}), which is in a higher layer",
                    self.layers[level].name, self.layers[imported_level].name
                ),
                Some(_) => continue,
                // An item of the root or of another crate.
                None if root_names.all.contains(&first) => continue,
                // A glob import, here or in the root, would hide the layer.
                None => format!("import `{first}` from the module that defines it"),
            };
            found.push(file.finding(line, RULE, what));
        }
    }

    /// Reports the table's entries that are repeated or have no module.
    fn check_table(&self, root: &File, existing: &BTreeSet<&str>, found: &mut Vec<Finding>) {
        let mut listed = BTreeSet::new();
        for module in self.layers.iter().flat_map(|layer| layer.modules) {
            if !listed.insert(module) {
                let what = format!("tidy/layers lists `{module}` twice");
                found.push(root.finding(1, RULE, what));
            } else if !existing.contains(module) {
                let what = format!("tidy/layers lists `{module}`, which does not exist");
                found.push(root.finding(1, RULE, what));
            }
        }
    }

    /// The index of the layer that holds `module`.
    fn level_of(&self, module: &str) -> Option<usize> {
        self.layers
            .iter()
            .position(|layer| layer.modules.contains(&module))
    }
}

/// The names that can follow `crate::`.
struct RootNames {
    /// Every identifier in the root file.
    all: BTreeSet<String>,
    /// For each name that the root imports, the module or crate that it comes from.
    sources: BTreeMap<String, String>,
}

impl RootNames {
    fn new(root: &File) -> RootNames {
        let identifiers = root
            .code
            .split(|char: char| !char.is_alphanumeric() && char != '_')
            .filter(|identifier| !identifier.is_empty());
        let mut names = RootNames {
            all: identifiers.map(str::to_owned).collect(),
            sources: BTreeMap::new(),
        };
        // The compiler reports a root that does not parse.
        let items = syn::parse_file(&root.text).map_or(Vec::new(), |file| file.items);
        for item in &items {
            if let Item::Use(import) = item {
                names.add_import(&import.tree, None);
            }
        }
        names
    }

    /// `source` is the first module on the path to `tree`, if there is one yet.
    fn add_import(&mut self, tree: &UseTree, source: Option<&str>) {
        let (original, visible) = match tree {
            UseTree::Name(name) => (&name.ident, &name.ident),
            UseTree::Rename(rename) => (&rename.ident, &rename.rename),
            UseTree::Path(path) if path.ident == "crate" || path.ident == "self" => {
                return self.add_import(&path.tree, source);
            }
            UseTree::Path(path) => {
                let segment = path.ident.to_string();
                return self.add_import(&path.tree, Some(source.unwrap_or(&segment)));
            }
            UseTree::Group(group) => {
                for tree in &group.items {
                    self.add_import(tree, source);
                }
                return;
            }
            UseTree::Glob(_) => return,
        };
        let source = source.map_or_else(|| original.to_string(), str::to_owned);
        self.sources.insert(visible.to_string(), source);
    }

    /// Where the root imports `name` from, or else `name` itself.
    fn source_of<'a>(&'a self, name: &'a str) -> &'a str {
        self.sources.get(name).map_or(name, String::as_str)
    }
}

/// The paths that start at the crate root, in a module that is `depth` levels below it.
fn root_paths(code: &str, depth: usize) -> Vec<NamedPath> {
    let relative_root = "super::".repeat(depth);
    paths(&code.replace(&relative_root, "crate::"), "crate")
}

/// `code` without its `#[cfg(test)]` items. Line numbers do not change.
fn without_test_items(code: &str) -> String {
    const ATTRIBUTE: &str = "#[cfg(test)]";
    let mut remaining = code;
    let mut product = String::with_capacity(code.len());
    while let Some((before, after)) = remaining.split_once(ATTRIBUTE) {
        product.push_str(before);
        let (item, rest) = after.split_at(test_item_len(after));
        product.extend(item.chars().filter(|&char| char == '\n'));
        remaining = rest;
    }
    product.push_str(remaining);
    product
}

/// The length of the module, import, function or `impl` block that starts `code`. Zero for anything
/// else, such as a field.
fn test_item_len(code: &str) -> usize {
    let first_line = code.trim_start().lines().next().unwrap_or("");
    let is_item = ["fn", "impl", "mod", "use"]
        .iter()
        .any(|keyword| word_positions(first_line, keyword).next().is_some());
    if !is_item {
        return 0;
    }
    let mut depth = 0_usize;
    for (position, char) in code.char_indices() {
        match char {
            '{' | '(' | '[' => depth += 1,
            '}' | ')' | ']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth == 0 && matches!(char, '}' | ';') {
            return position + 1;
        }
    }
    code.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STACK: Stack = Stack {
        folder: "db/src/",
        layers: &[
            Layer {
                name: "storage",
                modules: &["page", "tree"],
            },
            Layer {
                name: "queries",
                modules: &["plan"],
            },
        ],
    };

    const ROOT: &str = "mod page; mod plan; mod tree;\n\
                        pub use tree::*;\n\
                        pub use crate::plan::{Plan, cost::Cost as Price};\n\
                        pub use page::Page;\n\
                        const VERSION: u8 = 1;";

    fn findings_of(stack: &Stack, sources: &[(&str, &str)]) -> Vec<String> {
        let files: Vec<File> = sources
            .iter()
            .map(|(path, text)| File::new(&format!("db/src/{path}"), text))
            .collect();
        let mut found = Vec::new();
        stack.check(&files, &mut found);
        found.iter().map(Finding::to_string).collect()
    }

    /// The findings for a crate that has every listed module, and the given file.
    fn findings(path: &str, code: &str) -> Vec<String> {
        let sources = [
            ("lib.rs", ROOT),
            ("page.rs", ""),
            ("plan/mod.rs", ""),
            ("tree/mod.rs", ""),
            (path, code),
        ];
        findings_of(&STACK, &sources)
    }

    fn is_allowed(path: &str, code: &str) -> bool {
        findings(path, code).is_empty()
    }

    #[test]
    fn a_module_imports_its_own_layer_and_lower_ones() {
        assert!(is_allowed(
            "tree/node.rs",
            "use crate::{Page, VERSION, page};"
        ));
        assert!(is_allowed(
            "plan/cost.rs",
            "use crate::{Plan, page, tree::Node};"
        ));
    }

    #[test]
    fn an_upward_import_is_reported_with_both_layers() {
        assert_eq!(
            findings(
                "tree/node.rs",
                "// crate::plan\nuse crate::{page, plan::Plan};"
            ),
            [
                "db/src/tree/node.rs:2: layer: `tree` (storage) may not import `plan` (queries), \
              which is in a higher layer"
            ]
        );
    }

    #[test]
    fn re_exports_and_globs_do_not_hide_an_import() {
        for code in [
            "use crate::Plan;",
            "fn f(_: crate::Price) {}",
            "use crate::*;",
            "use crate::GlobbedNode;",
            "use crate as db;",
        ] {
            assert!(!is_allowed("tree/node.rs", code), "{code}");
        }
    }

    #[test]
    fn a_relative_path_counts_if_it_reaches_the_root() {
        assert!(!is_allowed("page.rs", "use super::plan::Plan;"));
        assert!(!is_allowed("tree/mod.rs", "use super::plan::Plan;"));
        assert!(!is_allowed(
            "tree/node.rs",
            "use super::super::{page, plan};"
        ));
        assert!(is_allowed("tree/node.rs", "use super::plan::SplitPlan;"));
    }

    #[test]
    fn tests_and_programs_import_anything() {
        let code = "use crate::plan::Plan;";
        for path in [
            "tree/tests.rs",
            "tree/tests/model.rs",
            "tree/test_support.rs",
            "bin/db.rs",
        ] {
            assert!(is_allowed(path, code), "{path}");
        }
    }

    #[test]
    fn only_the_test_items_of_a_file_are_exempt() {
        let test_items = "#[cfg(test)]\nuse crate::{Page, Plan};\n\
                          #[cfg(test)]\nmod tests {\n    fn f() { crate::plan::g() }\n}\n";
        assert!(is_allowed("page.rs", test_items));
        let found = findings("page.rs", &format!("{test_items}use crate::Plan;"));
        assert!(found[0].starts_with("db/src/page.rs:7:"), "{found:?}");

        let test_field = "struct Page {\n#[cfg(test)]\nreads: u8,\nplan: crate::Plan,\n}";
        assert!(!is_allowed("page.rs", test_field));
    }

    #[test]
    fn a_new_module_needs_a_layer() {
        assert_eq!(
            findings("cache.rs", ""),
            ["db/src/cache.rs:1: layer: `cache` has no layer in tidy/layers"]
        );
    }

    #[test]
    fn the_table_must_match_the_crate() {
        let stack = Stack {
            folder: "db/src/",
            layers: &[Layer {
                name: "storage",
                modules: &["page", "page", "tree"],
            }],
        };
        assert_eq!(
            findings_of(&stack, &[("main.rs", ""), ("page.rs", "")]),
            [
                "db/src/main.rs:1: layer: tidy/layers lists `page` twice",
                "db/src/main.rs:1: layer: tidy/layers lists `tree`, which does not exist",
            ]
        );
        assert_eq!(
            findings_of(&stack, &[]),
            ["db/src/:1: layer: this folder has a table in tidy/layers, but no crate root"]
        );
    }
}
