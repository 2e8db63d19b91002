//! Refuses to load a table into the read-through sink that it belongs to. The server fetches those
//! rows itself, and cannot evict a loaded key until the sink has written it back, which a suspended
//! sink never does.

use super::registry;
use super::table::Table;
use crate::corewheel::cluster::Cluster;
use crate::corewheel::resp::Reply;
use crate::error::{Error, Result};
use serde::Deserialize;
use wire::{ArgList, Code};

/// An element of the reply to `CONNECTOR STATUS`.
#[derive(Deserialize)]
struct Connector {
    name: String,
    read_through: Option<ReadThrough>,
}

#[derive(Deserialize)]
struct ReadThrough {
    prefix: String,
}

pub(super) fn check(table: &mut Table<'_>, cluster: &mut Cluster) -> Result<()> {
    for Connector { name, read_through } in connectors(cluster)? {
        let Some(ReadThrough { prefix }) = read_through else {
            continue;
        };
        let overlaps = prefix.starts_with(table.prefix) || table.prefix.starts_with(&prefix);
        // Another table's rows are an import, which the sink writes to its own.
        if overlaps && registry::may_list(table, &name)? {
            return Err(Error::Fatal(format!(
                "sink {name} loads the prefix {prefix:?} from {} on demand, so those rows need no \
                 load, and may not fit in memory. After a restore, run `connect sink \
                 --read-through --reset --discard-keys` instead. To load other keys, pass their \
                 --prefix",
                table.name
            )));
        }
    }
    Ok(())
}

fn connectors(cluster: &mut Cluster) -> Result<Vec<Connector>> {
    let leader = cluster.owner(0)?;
    leader.send(&ArgList::of(&["CONNECTOR", "STATUS"]).request())?;
    let reply = leader.receive_unchecked()?;
    let is_denied = matches!(&reply, Reply::Error(text) if Code::of(text) == Code::NoPerm);
    if is_denied {
        log!("warning: cannot look for a read-through sink, which needs +connector|status");
    }
    match leader.check(reply) {
        // A server without the command has no such sinks either.
        Err(Error::Fatal(_)) => Ok(Vec::new()),
        reply => serde_json::from_slice(reply?.bytes())
            .map_err(|error| Error::Fatal(format!("invalid connector status: {error}"))),
    }
}
