//! Finds the library crates of the workspaces in their manifests.

use std::collections::HashMap;

use toml::{Table, Value};

use super::Sources;

const WORKSPACES: [&str; 3] = ["", "sql/", "sdk/rust/"];

pub(super) struct Crate {
    pub(super) package: String,
    /// The name in Rust paths.
    pub(super) name: String,
    pub(super) root_file: String,
    pub(super) dependencies: Vec<Dependency>,
}

/// A path dependency.
pub(super) struct Dependency {
    pub(super) package: String,
    /// The dependency key, if it replaces the library's name.
    pub(super) rename: Option<String>,
}

pub(super) fn libraries(sources: &Sources) -> Result<Vec<Crate>, String> {
    let mut manifests = HashMap::new();
    for (path, text) in sources {
        if let Some(folder) = path.strip_suffix("Cargo.toml") {
            manifests.insert(
                folder,
                Value::Table(
                    text.parse::<Table>()
                        .map_err(|cause| format!("{path}: {cause}"))?,
                ),
            );
        }
    }
    let mut crates = Vec::new();
    for root in WORKSPACES {
        let Some(workspace) = manifests
            .get(root)
            .and_then(|manifest| manifest.get("workspace"))
        else {
            continue;
        };
        let members = workspace
            .get("members")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        // A package in the workspace's own manifest is a member without being listed.
        for folder in members
            .map(|member| format!("{root}{member}/"))
            .chain([root.to_string()])
        {
            let manifest = manifests
                .get(folder.as_str())
                .ok_or(format!("the workspace member {folder} has no Cargo.toml"))?;
            crates.extend(
                library(&folder, manifest, workspace)
                    .filter(|library| sources.contains_key(library.root_file.as_str())),
            );
        }
    }
    Ok(crates)
}

fn library(folder: &str, manifest: &Value, workspace: &Value) -> Option<Crate> {
    let setting = |table: &str, key: &str| manifest.get(table)?.get(key)?.as_str();
    let package = setting("package", "name")?;
    let targets = manifest
        .get("target")
        .and_then(Value::as_table)
        .into_iter()
        .flat_map(Table::values);
    let dependencies = targets
        .chain([manifest])
        .filter_map(|table| table.get("dependencies")?.as_table())
        .flatten();
    Some(Crate {
        package: package.to_string(),
        name: setting("lib", "name").unwrap_or(package).replace('-', "_"),
        root_file: format!("{folder}{}", setting("lib", "path").unwrap_or("src/lib.rs")),
        dependencies: dependencies
            .filter_map(|(key, entry)| dependency(key, entry, workspace))
            .collect(),
    })
}

fn dependency(key: &str, entry: &Value, workspace: &Value) -> Option<Dependency> {
    let entry = if entry.get("workspace").is_some() {
        workspace.get("dependencies")?.get(key)?
    } else {
        entry
    };
    entry.get("path")?;
    let package = entry.get("package").and_then(Value::as_str);
    Some(Dependency {
        package: package.unwrap_or(key).to_string(),
        rename: package.map(|_| key.replace('-', "_")),
    })
}
