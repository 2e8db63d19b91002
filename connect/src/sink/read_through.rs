//! `--read-through`: answers the server's misses with the table's rows.
//!
//! Each group's leader has a thread, with its own connections to both sides, so that a load waits
//! neither for the sink's writes nor for another group. The server keeps a miss until it is
//! answered, and ignores a row that a write has overtaken, so a thread has no state to recover.

use super::cursor::{self, Position};
use super::database::{Cell, Location};
use super::page::Row;
use super::row::StoredRow;
use super::table::Table;
use super::{describe_key, registry};
use crate::corewheel::cluster::Cluster;
use crate::corewheel::connection::{Config, Connection};
use crate::corewheel::partition;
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
    pub(super) deletes_on_flush: bool,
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
        let mut fill = Fill::new(&self.sink);
        let is_deleted = |miss: &Miss<'_>| miss.is_flushed && self.source.deletes_on_flush;
        // The table is about to change for these keys.
        let unsent = misses.extract_if(.., |_, miss| is_deleted(miss) || miss.entry.is_some());
        for (key, miss) in unsent {
            match miss.entry {
                Some([_key, state @ ..]) if !state.is_empty() && !is_deleted(&miss) => {
                    fill.push_state(miss.id, key, state);
                }
                _ => fill.push_absent(miss.id, key),
            }
            fill.send_if_full(leader)?;
        }

        // Between two transactions, a pooler can switch to a server that has lost commits.
        table.database.begin_reading()?;
        check_cursor(&registry::cursor(table)?, &misses)?;
        let keys: Vec<&[u8]> = misses.keys().copied().collect();
        table.find(&keys, &mut |cells| {
            let key = cells[0].unwrap_or_default();
            if let Some(miss) = misses.remove(key) {
                fill.push_row(miss.id, key, cells);
            }
            fill.send_if_full(leader)
        })?;
        table.database.execute("COMMIT")?;
        // Only a query that has ended without an error shows that a row is absent.
        for (key, miss) in misses {
            fill.push_absent(miss.id, key);
        }
        fill.send(leader)
    }
}

/// Fails unless the table has all that the sink had acknowledged when the keys were missed.
fn check_cursor(stored: &[u8], misses: &Misses<'_>) -> Result<()> {
    let is_behind = |(key, miss): (&&[u8], &Miss<'_>)| {
        miss.after
            .is_some_and(|after| !cursor::has_reached(stored, partition::of_key(key), after))
    };
    if misses.iter().any(is_behind) {
        return Err(Error::Fatal(
            "the table lacks rows that the sink has written, so evicted keys would be old or \
             absent; restore them, or accept that with --reset --take-over"
                .into(),
        ));
    }
    Ok(())
}

/// By key.
type Misses<'a> = BTreeMap<&'a [u8], Miss<'a>>;

struct Miss<'a> {
    id: &'a [u8],
    /// Whether the sink has yet to get a flush, which follows `entry`.
    is_flushed: bool,
    /// The key's last entry, if the sink has yet to get that.
    entry: Option<&'a [Reply]>,
    /// The position that the table must have reached.
    after: Option<Position>,
}

/// A key's later load has replaced its earlier one.
fn parse_misses(reply: &Reply) -> Result<Misses<'_>> {
    let malformed = || Error::Fatal("the reply to SINK MISSES is malformed".into());
    let Reply::Array(items) = reply else {
        return Err(malformed());
    };
    let mut misses = Misses::new();
    for item in items {
        let [id, key, is_flushed, entry, after] = item.items() else {
            return Err(malformed());
        };
        let after = match after.items() {
            [] => None,
            [sink, sequence, is_copied] => Some(Position {
                sink: sink.text().parse().map_err(|_| malformed())?,
                sequence: sequence.text().parse().map_err(|_| malformed())?,
                is_copied: is_copied.text() == "1",
            }),
            _ => return Err(malformed()),
        };
        let miss = Miss {
            id: id.bytes(),
            is_flushed: is_flushed.text() == "1",
            entry: matches!(entry, Reply::Array(_)).then(|| entry.items()),
            after,
        };
        misses.insert(key.bytes(), miss);
    }
    Ok(misses)
}

/// A `SINK FILL` request.
struct Fill<'a> {
    sink: &'a str,
    args: ArgList,
    /// The size of the rows.
    bytes: usize,
}

impl<'a> Fill<'a> {
    fn new(sink: &'a str) -> Fill<'a> {
        Fill {
            sink,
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
            Err(cause) => self.push_invalid(id, key, &cause),
        }
    }

    /// Answers with the row that the sink will write for an entry.
    fn push_state(&mut self, id: &[u8], key: &[u8], state: &[Reply]) {
        let reads_through = true;
        match Row::parse(state, reads_through) {
            Ok(row) => {
                let expires_at = row.expires_at.as_deref().map(str::as_bytes);
                let cells = [
                    Some(key),
                    Some(row.kind.as_bytes()),
                    Some(&row.value),
                    expires_at,
                ];
                self.push_row(id, key, &cells);
            }
            Err(error) => self.push_invalid(id, key, &error.to_string()),
        }
    }

    fn push_absent(&mut self, id: &[u8], key: &[u8]) {
        self.push([id, key, b"ABSENT", b"0", b"", b""]);
    }

    fn push_invalid(&mut self, id: &[u8], key: &[u8], cause: &str) {
        log!("cannot load {}: {cause}", describe_key(key));
        self.push([id, key, b"INVALID", b"0", b"", b""]);
    }

    fn push(&mut self, row: [&[u8]; 6]) {
        for argument in row {
            self.args.push(argument);
            self.bytes += argument.len();
        }
    }

    fn send_if_full(&mut self, leader: &mut Connection) -> Result<()> {
        if self.bytes >= FILL_BYTES {
            std::mem::replace(self, Fill::new(self.sink)).send(leader)?;
        }
        Ok(())
    }

    fn send(self, leader: &mut Connection) -> Result<()> {
        if self.bytes > 0 {
            leader.call(&self.args)?;
        }
        Ok(())
    }
}
