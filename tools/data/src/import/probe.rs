//! Batched reads of a running server's keyspace.

use crate::ToolError;
use upstream::{Answer, Peer};
use wire::{Code, ServerError, put_request};

/// Request bytes sent before replies are read. Small enough for the socket buffers, so neither side
/// blocks the other.
const BATCH_BYTES: usize = 32 * 1024;

/// A database and some of its keys.
pub(super) type Page = (u32, Vec<Vec<u8>>);

pub(super) fn select(peer: &mut Peer, db: u32) -> Result<(), ToolError> {
    peer.demand(&[b"SELECT", db.to_string().as_bytes()])?;
    Ok(())
}

/// Runs `command KEY` for each key in the selected database and maps the replies.
pub(super) fn query<T>(
    peer: &mut Peer,
    command: &[u8],
    keys: &[Vec<u8>],
    mut map: impl FnMut(Answer) -> T,
) -> Result<Vec<T>, ToolError> {
    let mut results = Vec::with_capacity(keys.len());
    let mut requests = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        put_request(&mut requests, &[command, key]);
        if keys
            .get(index + 1)
            .is_none_or(|next| requests.len() + next.len() > BATCH_BYTES)
        {
            peer.send(&requests)?;
            requests.clear();
            while results.len() <= index {
                results.push(map(peer.answer()?));
            }
        }
    }
    Ok(results)
}

/// A `SCAN` over every non-empty database.
pub(super) struct Scan {
    databases: Vec<(u32, u64)>,
    cursor: Vec<u8>,
}

impl Scan {
    pub(super) fn new(peer: &mut Peer) -> Result<Scan, ToolError> {
        Ok(Scan {
            databases: peer.key_counts()?,
            cursor: b"0".to_vec(),
        })
    }

    /// Returns the next page and leaves its database selected.
    pub(super) fn next_page(&mut self, peer: &mut Peer) -> Result<Option<Page>, ToolError> {
        let Some(&(db, _)) = self.databases.last() else {
            return Ok(None);
        };
        select(peer, db)?;
        let keys;
        (self.cursor, keys) = scan_page(peer, &self.cursor)?;
        if self.cursor == b"0" {
            self.databases.pop();
        }
        Ok(Some((db, keys)))
    }
}

/// One `SCAN` call: the next cursor and the keys.
pub(crate) fn scan_page(
    peer: &mut Peer,
    cursor: &[u8],
) -> Result<(Vec<u8>, Vec<Vec<u8>>), ToolError> {
    if let Answer::Array(reply) = peer.demand(&[b"SCAN", cursor, b"COUNT", b"1000"])?
        && let Ok([Answer::Bulk(next), Answer::Array(keys)]) = <[Answer; 2]>::try_from(reply)
        && let Some(keys) = keys
            .into_iter()
            .map(|key| {
                if let Answer::Bulk(key) = key {
                    Some(key)
                } else {
                    None
                }
            })
            .collect()
    {
        return Ok((next, keys));
    }
    Err(peer.nonsense().into())
}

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
    pub(super) fn fetch(peer: &mut Peer) -> Result<ExpiryRules, ToolError> {
        let mut rules = ExpiryRules::default();
        for probe in [[&b"SCAN"[..], b"0"], [b"PEXPIRETIME", b""]] {
            // An error about the key only means that the user is limited to other keys.
            if let Answer::Error(error) = peer.probe(&probe)? {
                let is_denied = matches!(
                    ServerError::parse(&error),
                    ServerError::CommandDenied { .. }
                );
                // Servers and proxies have various words for a command that they lack.
                let is_unsupported = Code::of(&error) == Code::Generic;
                rules.denies_scan |= is_denied || is_unsupported;
            }
        }
        let Answer::Array(namespaces) = peer.probe(&[b"NAMESPACE", b"LIST"])? else {
            return Ok(rules);
        };
        for namespace in namespaces {
            let Answer::Array(fields) = namespace else {
                continue;
            };
            let get = |name: &str| {
                fields
                    .chunks_exact(2)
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
