//! Descriptions of all settings, for `corewheel config describe` and the generated reference.

use super::args::{FIXED, ServerOptions};
use super::replica_set::options::OPTIONS;
use super::settings::{Kind, SETTINGS, Settings};
use clap::{Arg, Args, Command};
use std::collections::BTreeMap;

/// Documentation of one setting.
pub struct Description {
    /// What the setting does.
    pub summary: String,
    /// Accepted values.
    pub kind: Kind,
    /// The default; empty if there is none or it depends on the machine.
    pub default: String,
    /// Whether it can change at runtime.
    pub is_live: bool,
}

/// All settings that have a description, by name.
pub fn descriptions() -> BTreeMap<&'static str, Description> {
    let flags = ServerOptions::augment_args(Command::new("server"));
    let help = |name: &str| {
        let flag = flags
            .get_arguments()
            .find(|flag| flag.get_long() == Some(name));
        flag.and_then(Arg::get_help)
            .map(|help| format!("{help}."))
            .unwrap_or_default()
    };
    let defaults = Settings::default();
    let settings = SETTINGS.iter().map(|setting| {
        let default = match setting.name {
            "cluster-enabled" | "dir" | "io-threads" => String::new(),
            "appendonly" => "yes with dir".to_owned(),
            "durability" => "batch with dir".to_owned(),
            _ => setting.kind.show(&(setting.get)(&defaults)),
        };
        (
            setting.name,
            Description {
                summary: setting.summary.to_owned(),
                kind: setting.kind,
                default,
                is_live: setting.is_live(),
            },
        )
    });
    let startup_only = FIXED
        .iter()
        .map(|fixed| (fixed.name, help(fixed.name), fixed.kind))
        .map(|(name, summary, kind)| {
            (
                name,
                Description {
                    summary,
                    kind,
                    default: defaults.value(name).unwrap_or_default(),
                    is_live: false,
                },
            )
        });
    let replica_set = OPTIONS.iter().map(|option| {
        let summary = format!("{}.", option.help);
        let default = option.kind.show(&option.default_value());
        (
            option.name,
            Description {
                summary,
                kind: option.kind,
                default,
                is_live: false,
            },
        )
    });
    settings.chain(startup_only).chain(replica_set).collect()
}

/// Default values by name, as `CONFIG GET` shows them. A setting that is missing here defaults to
/// the empty string.
pub fn default_values() -> BTreeMap<&'static str, String> {
    Settings::default().pairs().collect()
}
