//! The settings that a stored read-through sink rules out.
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

/// The read-through sinks, each with its namespace.
pub fn sinks(definitions: &Definitions) -> impl Iterator<Item = (Db, &Sink)> {
    definitions.iter().flat_map(|(db, definition)| {
        let sinks = definition.read_through_sinks();
        sinks.map(|sink| (*db, sink))
    })
}
