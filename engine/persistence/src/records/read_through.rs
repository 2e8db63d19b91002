//! The settings that a stored read-through sink rules out, and the sinks that the settings require.
//!
//! A server that forgot the sink would take the keys in its table for absent ones. One that went
//! back to a snapshot would serve older values than the table has.

use config::durability::Level;
use config::settings::Settings;
use shards::Db;
use shards::change_index::{Definitions, Sink};

/// Fails if a read-through sink would be unsafe under these settings. The error names the sink.
pub fn check(definitions: &Definitions, settings: &Settings) -> Result<(), String> {
    for (db, Sink { name, .. }) in sinks(definitions) {
        if settings.dir.is_none() {
            return Err(format!(
                "the read-through sink {name} needs a server with --dir; this one would forget it \
                 at a restart, and report the keys in its table as absent"
            ));
        }
        if settings.logging_policy().level(db) == Level::None {
            return Err(format!(
                "the read-through sink {name} cannot have durability none, where a crash brings \
                 back older values than its table has; use periodic:1000 or stronger for \
                 namespace {}",
                settings.namespaces.title(db)
            ));
        }
        if settings.origin.is_some() {
            return Err(format!(
                "a server with the read-through sink {name} cannot be a replica; start it without \
                 --replicaof, or use a replica set"
            ));
        }
    }
    Ok(())
}

/// The entries of `read-through-prefixes` that have no sink. One whose namespace does not exist has
/// no keys either.
pub fn missing_sinks(definitions: &Definitions, settings: &Settings) -> Vec<(Db, Vec<u8>)> {
    let has_sink = |db: Db, prefix: &[u8]| {
        sinks(definitions).any(|(other, sink)| other == db && sink.overlaps(prefix))
    };
    let mut missing = required(settings);
    missing.retain(|(db, prefix)| !has_sink(*db, prefix));
    missing
}

/// Whether `read-through-prefixes` protects a sink's keys in a server that has lost the sink.
pub fn is_required(db: Db, sink: &Sink, settings: &Settings) -> bool {
    let mut prefixes = required(settings).into_iter();
    prefixes.any(|(other, prefix)| other == db && sink.prefix.starts_with(&prefix))
}

fn required(settings: &Settings) -> Vec<(Db, Vec<u8>)> {
    let resolve = |(namespace, prefix): (&str, &str)| {
        Some((settings.resolve_db(namespace.as_bytes())?, prefix.into()))
    };
    let prefixes = &settings.read_through_prefixes;
    prefixes.iter().filter_map(resolve).collect()
}

/// The read-through sinks, each with its namespace.
pub fn sinks(definitions: &Definitions) -> impl Iterator<Item = (Db, &Sink)> {
    definitions.iter().flat_map(|(db, definition)| {
        let sinks = definition.read_through_sinks();
        sinks.map(|sink| (*db, sink))
    })
}
