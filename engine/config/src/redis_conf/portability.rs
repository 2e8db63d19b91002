//! What a setting of a running Redis or Valkey server means for a move to Corewheel.

use super::directives::{DISCARDED, UNSUPPORTED, canonical_name};
use crate::SettingError;
use crate::settings::{INERT, Settings};

/// The settings that decide what clients see. Others, such as ports and paths, belong to a host.
const VISIBLE: [&str; 14] = [
    "busy-reply-threshold",
    "client-query-buffer-limit",
    "databases",
    "hll-sparse-max-bytes",
    "maxclients",
    "maxmemory",
    "maxmemory-policy",
    "min-replicas-to-write",
    "notify-keyspace-events",
    "proto-max-bulk-len",
    "stream-idmp-duration",
    "stream-idmp-maxsize",
    "stream-node-max-entries",
    "timeout",
];

#[derive(Debug, PartialEq, Eq)]
pub enum Portability {
    NothingToDo,
    /// Clients would notice Corewheel's default for the setting of this name.
    MustBeSet(&'static str),
    /// With the reason. It never quotes the value.
    Refused(String),
}

/// Classifies a name and a value from `CONFIG GET`.
pub fn portability(name: &str, value: &str) -> Portability {
    let name = canonical_name(name);
    let unsupported = UNSUPPORTED.iter().find(|directive| directive.name == name);
    if let Some(directive) = unsupported {
        // Groups take the place of a cluster.
        return match directive.default == value || name == "cluster-enabled" {
            true => Portability::NothingToDo,
            false => Portability::Refused(format!("not supported; {}", directive.advice)),
        };
    }
    let visible = VISIBLE.into_iter().find(|visible| *visible == name);
    let is_checked = INERT.iter().any(|inert| inert.0 == name) && !DISCARDED.contains(&&*name);
    if visible.is_none() && !is_checked {
        return Portability::NothingToDo;
    }
    let mut settings = Settings::default();
    let default = settings.value(&name);
    match (settings.set_at_startup(&name, value), visible) {
        (Err(SettingError::Invalid(why)), _) => Portability::Refused(why),
        (Ok(()), Some(name)) if settings.value(name) != default => Portability::MustBeSet(name),
        _ => Portability::NothingToDo,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_classified_by_their_values() {
        for (name, value) in [
            ("port", "1"),
            ("maxmemory-policy", "noeviction"),
            ("jemalloc-bg-thread", "yes"),
            ("x", "y"),
        ] {
            assert_eq!(portability(name, value), Portability::NothingToDo, "{name}");
        }
        let carried = Portability::MustBeSet("busy-reply-threshold");
        assert_eq!(portability("lua-time-limit", "7"), carried);
        for (name, value) in [("tls-ciphers", "NULL"), ("maxmemory-policy", "other")] {
            std::assert_matches!(portability(name, value), Portability::Refused(_));
        }
    }
}
