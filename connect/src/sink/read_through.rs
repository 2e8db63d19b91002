//! `--read-through`: answers the server's misses with the table's rows.
//!
//! Each group's leader has a thread, with its own connections to both sides, so that a load waits
//! neither for the sink's writes nor for another group. The server keeps a miss until it is
//! answered, and ignores a row that a write has overtaken, so a thread has no state to recover.

use super::database::{Cell, Location};
use super::describe_key;
use super::row::StoredRow;
use super::table::Table;
use crate::corewheel::cluster::Cluster;
use crate::corewheel::connection::{Config, Connection};
use crate::corewheel::resp::Reply;
use crate::error::{Backoff, Error, Result};
use crate::stream::Address;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use wire::ArgList;

/// The size at which `SINK FILL` is sent, even if more rows follow.
const FILL_BYTES: usize = 1 << 20;

/// What all threads load from.
pub(super) struct Source {
    pub(super) location: Arc<Location>,
    pub(super) table: String,
    pub(super) prefix: String,
}

/// The flags that stop the threads, by their leader.
pub(super) struct Loaders {
    source: Arc<Source>,
    stop_flags: BTreeMap<Address, Arc<AtomicBool>>,
}

impl Loaders {
    pub(super) fn new(source: Source) -> Loaders {
        Loaders {
            source: Arc::new(source),
            stop_flags: BTreeMap::new(),
        }
    }

    /// Starts a thread for each new leader, and stops those of former ones.
    pub(super) fn follow(&mut self, cluster: &Cluster, sink: &str) -> Result<()> {
        let leaders = cluster.leaders();
        let is_former = |address: &Address, _: &mut _| !leaders.contains(address);
        for (_, must_stop) in self.stop_flags.extract_if(.., is_former) {
            must_stop.store(true, Ordering::Relaxed);
        }
        for leader in leaders {
            if self.stop_flags.contains_key(leader) {
                continue;
            }
            let loader = Loader {
                source: self.source.clone(),
                config: cluster.config.clone(),
                leader: leader.clone(),
                sink: sink.into(),
                must_stop: Arc::default(),
            };
            let must_stop = loader.must_stop.clone();
            std::thread::Builder::new().spawn(move || loader.run())?;
            self.stop_flags.insert(leader.clone(), must_stop);
        }
        Ok(())
    }
}

struct Loader {
    source: Arc<Source>,
    config: Arc<Config>,
    leader: Address,
    sink: String,
    must_stop: Arc<AtomicBool>,
}

impl Loader {
    fn run(&self) {
        let mut backoff = Backoff::default();
        while !self.must_stop.load(Ordering::Relaxed) {
            match self.serve(&mut backoff) {
                Ok(()) => {}
                Err(error @ Error::Transient(_)) => backoff.wait(&error.about("loading")),
                // The main thread may be standing by, and would never notice.
                Err(error) => {
                    log!("corewheel: cannot load keys: {error}");
                    std::process::exit(1);
                }
            }
        }
    }

    /// The database comes first, because the server fails loads at once while none are asked for.
    fn serve(&self, backoff: &mut Backoff) -> Result<()> {
        let mut table = Table {
            database: self.source.location.open(false)?,
            name: &self.source.table,
            prefix: &self.source.prefix,
        };
        let mut leader = Connection::open(&self.config, &self.leader)?;
        while !self.must_stop.load(Ordering::Relaxed) {
            let reply = leader.call(&ArgList::of(&["SINK", "MISSES", &self.sink]))?;
            let misses = parse_misses(&reply)?;
            if !misses.is_empty() {
                self.answer(misses, &mut table, &mut leader)?;
            }
            *backoff = Backoff::default();
        }
        Ok(())
    }

    fn answer(
        &self,
        mut misses: Misses<'_>,
        table: &mut Table<'_>,
        leader: &mut Connection,
    ) -> Result<()> {
        let keys: Vec<&[u8]> = misses.keys().copied().collect();
        let mut fill = Fill::new(&self.sink);
        table.find(&keys, &mut |cells| {
            let key = cells[0].unwrap_or_default();
            if let Some(id) = misses.remove(key) {
                fill.push_row(id, key, cells);
            }
            if fill.bytes >= FILL_BYTES {
                std::mem::replace(&mut fill, Fill::new(&self.sink)).send(leader)?;
            }
            Ok(())
        })?;
        // Only a query that has ended without an error shows that a row is absent.
        for (key, id) in misses {
            fill.push([id, key, b"ABSENT", b"0", b"", b""]);
        }
        fill.send(leader)
    }
}

/// The ID of each key's load.
type Misses<'a> = BTreeMap<&'a [u8], &'a [u8]>;

/// A key's later load has replaced its earlier one.
fn parse_misses(reply: &Reply) -> Result<Misses<'_>> {
    match (reply, reply.items().as_chunks()) {
        (Reply::Array(_), (pairs, [])) => {
            let misses = pairs.iter().map(|[id, key]| (key.bytes(), id.bytes()));
            Ok(misses.collect())
        }
        _ => Err(Error::Fatal("the reply to SINK MISSES is malformed".into())),
    }
}

/// A `SINK FILL` request.
struct Fill {
    args: ArgList,
    /// The size of the rows.
    bytes: usize,
}

impl Fill {
    fn new(sink: &str) -> Fill {
        Fill {
            args: ArgList::of(&["SINK", "FILL", sink]),
            bytes: 0,
        }
    }

    fn push_row(&mut self, id: &[u8], key: &[u8], cells: &[Cell<'_>]) {
        match StoredRow::parse(cells) {
            Ok(row) => {
                let expiry = row.key_expires_at.to_string();
                let expiry = expiry.as_bytes();
                self.push([id, key, b"FOUND", expiry, &row.payload, &row.item_prefix]);
            }
            Err(cause) => {
                log!("cannot load {}: {cause}", describe_key(key));
                self.push([id, key, b"INVALID", b"0", b"", b""]);
            }
        }
    }

    fn push(&mut self, row: [&[u8]; 6]) {
        for argument in row {
            self.args.push(argument);
            self.bytes += argument.len();
        }
    }

    fn send(self, leader: &mut Connection) -> Result<()> {
        if self.bytes > 0 {
            leader.call(&self.args)?;
        }
        Ok(())
    }
}
