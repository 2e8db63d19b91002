//! Finds out how the target treats expiry times.

use crate::ToolError;
use crate::deployment::Deployment;
use upstream::Answer;
use wire::{Code, ServerError};

/// Where the target changes expiry times by itself, and whether the importer can read them back.
#[derive(Default)]
pub(super) struct ExpiryRules {
    retention: Vec<u32>,
    default_ttl: Vec<u32>,
    /// The target denies or lacks `SCAN` or `PEXPIRETIME`.
    pub(super) denies_scan: bool,
}

impl ExpiryRules {
    /// No namespace rules are found if the target does not list its namespaces.
    pub(super) fn fetch(target: &mut Deployment) -> Result<ExpiryRules, ToolError> {
        let mut rules = ExpiryRules::default();
        // No database is selected, since the user may be confined to one. A redirect shows that the
        // command is allowed.
        let node = target.primaries()[0];
        let replies = target.exchange(node, |peer| {
            Ok([
                peer.probe(&[b"SCAN", b"0"])?,
                peer.probe(&[b"PEXPIRETIME", b""])?,
            ])
        })?;
        for reply in replies {
            // An error about the key only means that the user is limited to other keys.
            if let Answer::Error(error) = reply {
                let is_denied = matches!(
                    ServerError::parse(&error),
                    ServerError::CommandDenied { .. }
                );
                // Servers and proxies have various words for a command that they lack.
                let is_unsupported = Code::of(&error) == Code::Generic;
                rules.denies_scan |= is_denied || is_unsupported;
            }
        }
        let Answer::Array(namespaces) = target.call_any(None, &[b"NAMESPACE", b"LIST"])? else {
            return Ok(rules);
        };
        for namespace in namespaces {
            let Answer::Array(fields) = namespace else {
                continue;
            };
            let get = |name: &str| {
                fields
                    .as_chunks::<2>()
                    .0
                    .iter()
                    .find(|pair| pair[0] == Answer::Bulk(name.into()))
                    .map(|pair| &pair[1])
            };
            let is_set = |name| {
                matches!(
                    get(name),
                    Some(Answer::Bulk(value)) if !matches!(&value[..], b"" | b"0" | b"none")
                )
            };
            let Some(&Answer::Integer(db)) = get("number") else {
                continue;
            };
            rules
                .retention
                .extend(is_set("retention").then_some(db as u32));
            rules
                .default_ttl
                .extend(is_set("default-ttl").then_some(db as u32));
        }
        Ok(rules)
    }

    pub(super) fn caps(&self, db: u32) -> bool {
        self.retention.contains(&db)
    }

    pub(super) fn affects(&self, db: u32) -> bool {
        self.caps(db) || self.default_ttl.contains(&db)
    }
}
