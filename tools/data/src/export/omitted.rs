//! Finds the data of a Corewheel server that an export cannot hold, so that the report can name it.

use super::formats::Format;
use crate::ToolError;
use crate::deployment::Deployment;
use crate::reply::value_of;
use std::collections::{BTreeMap, BTreeSet};
use upstream::{Answer, Peer};
use wire::error::is_unknown_command;
use wire::{Code, ServerError};

/// A kind of data, the command that shows it in a database, and whether the reply shows any.
type Probe = (&'static str, &'static [u8], fn(&Answer) -> bool);

const PROBES: [Probe; 5] = [
    ("the tags of cached items", b"CACHE.INFO", |reply| {
        is_counted(reply, "tag-entries")
    }),
    ("versioned keys", b"KV.STATUS", |reply| {
        is_counted(reply, "keys") || is_counted(reply, "changes")
    }),
    ("leases and locks", b"KV.STATUS", |reply| {
        is_counted(reply, "leases")
    }),
    ("state machines", b"SM.MACHINES", has_machines),
    ("job queues", b"JOB.QUEUES", is_nonempty),
];
const INDEX_PROBE: Probe = ("search indexes", b"FT._LIST", is_nonempty);

/// One line for each kind of data that the source has, or may have, and `format` leaves out.
pub(super) fn find(source: &mut Deployment, format: Format) -> Result<BTreeSet<String>, ToolError> {
    let mut lines = BTreeSet::new();
    if source.is_corewheel() {
        for node in source.primaries().to_vec() {
            lines.extend(find_in_group(&mut source.connect(node)?, format)?);
        }
    }
    Ok(lines)
}

fn find_in_group(peer: &mut Peer, format: Format) -> Result<Vec<String>, ToolError> {
    let index_probe = (format != Format::Rdb).then_some(INDEX_PROBE);
    let mut databases = BTreeMap::<(&str, bool), Vec<String>>::new();
    for db in (0..=u16::MAX).map(|db| db.to_string()) {
        match peer.probe(&[b"SELECT", db.as_bytes()])? {
            Answer::Error(text) if ServerError::parse(&text) == ServerError::DatabaseDenied => {
                continue;
            }
            Answer::Error(_) => break,
            _ => {}
        }
        for (kind, command, shows_any) in PROBES.into_iter().chain(index_probe) {
            match peer.probe(&[command])? {
                // Another group holds it, or the server lacks the feature.
                Answer::Error(text)
                    if Code::of(&text) == Code::Moved || is_unknown_command(&text) => {}
                Answer::Error(_) => databases.entry((kind, false)).or_default().push(db.clone()),
                reply if shows_any(&reply) => {
                    databases.entry((kind, true)).or_default().push(db.clone())
                }
                _ => {}
            }
        }
    }
    let describe = |((kind, is_known), databases): ((&str, bool), Vec<String>)| match is_known {
        true => format!("{kind} in database {}", databases.join(", ")),
        false => format!("{kind}, if there are any; this user cannot list them"),
    };
    let mut lines: Vec<String> = databases.into_iter().map(describe).collect();
    if format != Format::Rdb && is_nonempty(&peer.probe(&[b"FUNCTION", b"LIST"])?) {
        lines.push("function libraries, which only the rdb format holds".to_owned());
    }
    let sql_port = peer.probe(&[b"CONFIG", b"GET", b"sql-port"])?;
    if matches!(
        value_of(&sql_port, "sql-port"),
        Some(Answer::Bulk(port)) if port.first().is_some_and(u8::is_ascii_digit)
    ) {
        lines.push("SQL databases".to_owned());
    }
    Ok(lines)
}

fn is_nonempty(reply: &Answer) -> bool {
    matches!(reply, Answer::Array(items) if !items.is_empty())
}

fn is_counted(reply: &Answer, name: &str) -> bool {
    matches!(value_of(reply, name), Some(Answer::Integer(1..)))
}

fn has_machines(reply: &Answer) -> bool {
    matches!(
        reply,
        Answer::Bulk(json)
            if serde_json::from_slice::<serde_json::Value>(json).is_ok_and(
                |page| page["items"][0].is_object()
            )
    )
}
