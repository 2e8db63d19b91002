//! The layering inside `engine/src`, as described in ARCHITECTURE.md.

use super::edges::paths;
use super::scan::word_positions;
use super::{File, Finding};

/// Subsystems that the event loop calls and that never call back.
const FOUNDATION: &[&str] = &["condition", "mesh", "shared_state", "shares"];

/// Subsystems whose `driver` modules, and only those, may use the event loop's `Core`.
const FEATURES: &[&str] = &[
    "cluster",
    "groups",
    "indexes",
    "memory",
    "migration",
    "moves",
    "namespaces",
    "psync",
    "pubsub",
    "replica_set",
    "scripting",
    "system",
];

/// The event loop, the request path and the crate's roots.
const UNRESTRICTED: &[&str] = &["bin", "compat", "exec", "lib", "net", "runtime", "txn"];

pub(super) fn check(file: &File, found: &mut Vec<Finding>) {
    let Some(module) = file.path.strip_prefix("engine/src/").and_then(|path| path.strip_suffix(".rs")) else { return };
    let subsystem = module.split('/').next().unwrap_or(module);
    let is_driver = module.split('/').any(|part| part == "driver");
    let (forbidden, advice): (&[&str], _) = match subsystem {
        "commands" if module == "commands/context" => return,
        "commands" => (&["runtime"], "use `CommandContext`"),
        _ if FOUNDATION.contains(&subsystem) => (&["runtime", "commands"], "take a `WorkerContext` and return the result"),
        _ if FEATURES.contains(&subsystem) && is_driver => return,
        _ if FEATURES.contains(&subsystem) => (&["runtime", "commands"], "move this code to the subsystem's `driver` module"),
        _ if UNRESTRICTED.contains(&subsystem) => return,
        _ => return found.push(file.finding(1, "layer", format!("`{subsystem}` has no layer in tidy/layers.rs"))),
    };
    // `Core` is also searched by name, which finds relative paths and re-exports.
    let imports =
        paths(&file.code, "crate").into_iter().filter(|path| forbidden.contains(&path.first.as_str())).map(|path| (path.line, path.first));
    let mentions = (1..).zip(file.code.lines()).filter(|(_, line)| word_positions(line, "Core").next().is_some());
    if let Some((line, name)) = imports.chain(mentions.map(|(line, _)| (line, "Core".to_owned()))).next() {
        found.push(file.finding(line, "layer", format!("`{module}` may not use `{name}`: {advice}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed(module: &str, code: &str) -> bool {
        let mut found = Vec::new();
        check(&File::new(&format!("engine/src/{module}.rs"), code), &mut found);
        found.is_empty()
    }

    #[test]
    fn the_foundation_does_not_import_the_event_loop_or_handlers() {
        for code in ["use crate::runtime::server;", "use crate::{clock, commands::info};", "use super::super::runtime::core::Core;"] {
            assert!(!is_allowed("mesh/message", code), "{code}");
            assert!(!is_allowed("mesh/driver", code), "{code}");
        }
        assert!(is_allowed("mesh/message", "use base::slot_map::CoreId; // Core 0"));
    }

    #[test]
    fn only_drivers_and_the_command_context_use_core() {
        let code = "use crate::runtime::core::Core;";
        assert!(is_allowed("pubsub/driver", code) && is_allowed("net/driver/sockets", code) && is_allowed("commands/context", code));
        assert!(!is_allowed("pubsub/mod", code) && !is_allowed("commands/info", code));
    }

    #[test]
    fn a_new_subsystem_needs_a_layer() {
        assert!(!is_allowed("search/mod", ""));
    }
}
