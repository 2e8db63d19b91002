//! `corewheel connect sink`: polls each group's leader, and commits each page together with its
//! cursor.
//!
//! Passing a cursor to the server acknowledges it, so only committed cursors are passed. After any
//! error, including a commit whose outcome is unknown, the connector reconnects and reads the
//! stored one.

use super::cursor::{SinkId, sink_of};
use super::page::Page;
use super::progress::Progress;
use super::read_through::{Loaders, Source};
use super::retry::retry;
use super::table::Table;
use super::{SinkOptions, overwrite, registry, reset, rewind};
use crate::corewheel::cluster::Cluster;
use crate::corewheel::resp::Reply;
use crate::corewheel::{partition, scan};
use crate::error::{Error, Result};
use crate::heartbeat;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::{ArgList, Code};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Under a read-through sink, memory is usually full, and a page's keys cannot be evicted until the
/// next read acknowledges them.
const URGENT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often expired rows are deleted, and missing partitions are looked for.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// A standby resumes when the stored cursor has not changed for this long.
const STANDBY_INTERVAL: Duration = Duration::from_secs(2);
/// After the server has lost a sink, a competing connector can still commit the page that it has
/// read.
const LATE_COMMITS_MAX: usize = 1;

pub(crate) fn run(options: &SinkOptions) -> Result<()> {
    let (location, mut cluster) = options.endpoints.resolve(&options.prefix)?;
    options.heartbeat.start()?;
    let location = Arc::new(location);
    cluster.probes_without_loading = options.read_through;
    let is_continuous = !options.once && !options.drop && !options.reset;
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register_conditional_shutdown(
            signal,
            (!is_continuous).into(),
            Arc::new(true.into()),
        )?;
    }
    let mut was_registered = false;
    let mut own_sink = None;
    let mut progress = Progress::default();
    let mut loaders = (options.read_through && is_continuous).then(|| {
        Loaders::new(Source {
            location: location.clone(),
            table: options.endpoints.table.clone(),
            prefix: options.prefix.clone(),
            deletes_on_flush: options.delete_on_flush,
        })
    });
    retry(
        options.endpoints.retry_limit(is_continuous),
        |has_progressed| {
            let mut table = Table {
                database: location.open(!options.drop && !options.reset)?,
                name: &options.endpoints.table,
                prefix: &options.prefix,
            };
            cluster.attempt(|cluster| {
                if options.drop {
                    return drop_sink(options, &mut table, cluster);
                }
                if options.reset {
                    return reset::run(options, &mut table, cluster);
                }
                overwrite::check_eviction(options, cluster, 0..partition::COUNT)?;
                let name = create_sink(options, &mut table, cluster, was_registered)?;
                if !std::mem::replace(&mut was_registered, true) {
                    log!(
                        "sink {name} writes the prefix {:?} to {}",
                        table.prefix,
                        table.name
                    );
                }
                let cursor = registry::cursor(&mut table)?;
                let mut session = Session {
                    table,
                    cluster,
                    name,
                    cursor,
                    own_sink: &mut own_sink,
                    options,
                    progress: &mut progress,
                    loaders: loaders.as_mut(),
                };
                session.follow(has_progressed)
            })
        },
    )
}

/// Also recreates a sink that the server has lost. The registry's lock keeps that from undoing a
/// concurrent `--drop`.
fn create_sink(
    options: &SinkOptions,
    table: &mut Table<'_>,
    cluster: &mut Cluster,
    was_registered: bool,
) -> Result<String> {
    let name = match registry::lock(table, &cluster.config.namespace, options.name.as_deref())? {
        Some(name) => name,
        None if was_registered => return Err(registry::dropped()),
        None => {
            if table.database.has_table(table.name)? {
                overwrite::check_new_sink(options, table, cluster)?;
            }
            let name = options
                .name
                .clone()
                .map_or_else(|| registry::default_name(table), Ok)?;
            registry::insert(table, &cluster.config.namespace, &name)?;
            name
        }
    };
    if !table.database.has_table(table.name)? {
        table.create()?;
        registry::reset_cursors(table)?;
    }
    cluster.owner(0)?.call(&create_request(options, &name))?;
    table.database.execute("COMMIT")?;
    Ok(name)
}

pub(super) fn create_request(options: &SinkOptions, name: &str) -> ArgList {
    let mut create = ArgList::of(&["SINK", "CREATE", name, &options.prefix]);
    if options.read_through {
        create.push("READTHROUGH");
        create.push(options.load_timeout_ms.to_string());
        create.push(options.absent_ms.to_string());
    }
    create
}

/// Locks the registry, and returns the name of a sink that must be in it.
pub(super) fn lock_existing(
    options: &SinkOptions,
    table: &mut Table<'_>,
    cluster: &Cluster,
) -> Result<String> {
    let name = registry::lock(table, &cluster.config.namespace, options.name.as_deref())?;
    name.ok_or_else(|| {
        Error::Fatal(format!(
            "{} has no sink with the prefix {:?}",
            table.name, table.prefix
        ))
    })
}

pub(super) fn may_have_keys(cluster: &mut Cluster, prefix: &str) -> Result<bool> {
    let mut has_keys = false;
    let scanned = scan::keys(cluster, &scan::prefix_pattern(prefix), |keys| {
        has_keys |= !keys.is_empty();
        Ok(())
    });
    match scanned {
        // The user lacks `+scan`.
        Err(Error::Fatal(_)) => Ok(true),
        other => other.map(|()| has_keys),
    }
}

fn drop_sink(options: &SinkOptions, table: &mut Table<'_>, cluster: &mut Cluster) -> Result<()> {
    let name = lock_existing(options, table, cluster)?;
    registry::remove(table)?;
    let leader = cluster.owner(0)?;
    let mut request = ArgList::of(&["SINK", "DROP", &name]);
    if options.force {
        request.push("FORCE");
    }
    leader.send(&request.request())?;
    match leader.receive_unchecked()? {
        Reply::Error(text) if Code::of(&text) == Code::NoSink => {
            log!("warning: this Corewheel server has no sink {name}")
        }
        reply => drop(leader.check(reply)?),
    }
    table.database.execute("COMMIT")?;
    log!("dropped sink {name}; its rows stay in {}", table.name);
    Ok(())
}

struct Session<'a> {
    table: Table<'a>,
    cluster: &'a mut Cluster,
    name: String,
    /// Committed in the database.
    cursor: Vec<u8>,
    /// The server's sink, once the table has had its cursor. It outlasts reconnections.
    own_sink: &'a mut Option<SinkId>,
    options: &'a SinkOptions,
    progress: &'a mut Progress,
    loaders: Option<&'a mut Loaders>,
}

impl Session<'_> {
    fn follow(&mut self, has_progressed: &mut bool) -> Result<()> {
        let mut maintained_at = Instant::now();
        let mut epochs = None;
        loop {
            let mut served = 0;
            let mut complete = 0;
            let mut now_ms = u64::MAX;
            let mut has_changes = false;
            for share in self.cluster.by_group(0..partition::COUNT) {
                let page = self.transfer_page(share[0])?;
                // Not before a page has shown that the table belongs to this cluster.
                if let Some(loaders) = &mut self.loaders {
                    loaders.follow(self.cluster, &self.name)?;
                }
                served += page.served;
                complete += page.complete;
                has_changes |= !page.changes.is_empty();
                now_ms = now_ms.min(page.now_ms);
            }
            // A pass that has nothing to write is no progress yet, since a later step may be the
            // one that keeps failing.
            *has_progressed |= has_changes && complete < served;
            let is_caught_up = complete == partition::COUNT && served == complete;
            if is_caught_up {
                overwrite::check_stopped(&self.table, &self.cursor)?;
                self.options.has_caught_up.set(true);
            }
            let is_done =
                self.options.once && is_caught_up && self.is_map_unchanged(&mut epochs)?;
            if is_done || maintained_at.elapsed() >= MAINTENANCE_INTERVAL {
                self.table.delete_expired(now_ms)?;
                if served < partition::COUNT {
                    // Only an error counts toward the limit. The next attempt discovers too.
                    if self.options.once {
                        return Err(Error::Transient("some partitions are not served".into()));
                    }
                    self.cluster.discover()?;
                }
                *has_progressed = true;
                maintained_at = Instant::now();
            }
            self.progress.report(is_caught_up, is_done);
            if is_done {
                return Ok(());
            }
            if complete == served {
                let is_urgent = self.options.read_through && has_changes;
                sleep(if is_urgent {
                    URGENT_POLL_INTERVAL
                } else {
                    POLL_INTERVAL
                });
            }
        }
    }

    /// Reads and commits the next page of the group that serves `partition`.
    fn transfer_page(&mut self, partition: usize) -> Result<Page> {
        loop {
            let mut page = self.read_page(partition)?;
            let sink = sink_of(&page.cursor);
            if self.is_cursor_foreign(sink) && !self.prepare_takeover(&page)? {
                continue;
            }
            overwrite::handle_flushes(self.options, &mut self.table, &self.cursor, &mut page)?;
            if !page.changes.is_empty() {
                // The policy can change at run time, or with a failover.
                overwrite::check_eviction(self.options, self.cluster, [partition].into_iter())?;
            }
            let is_empty =
                page.cursor == self.cursor && page.changes.is_empty() && page.flushed.is_empty();
            if is_empty || self.commit(&page)? {
                self.cursor.clone_from(&page.cursor);
                *self.own_sink = sink;
                self.progress.count(&page);
                return Ok(page);
            }
            self.stand_by(sink)?;
        }
    }

    /// Commits a page with its cursor. Returns false, and writes nothing, unless the stored cursor
    /// is the one that the page was read with.
    fn commit(&mut self, page: &Page) -> Result<bool> {
        self.table.database.begin()?;
        if !registry::swap_cursor(&mut self.table, &self.cursor, &page.cursor)? {
            return self.table.database.execute("COMMIT").map(|()| false);
        }
        if let Some(&partition) = page.rewound.first() {
            rewind::delete_rows_without_key(
                self.options,
                &mut self.table,
                self.cluster,
                &page.rewound,
            )?;
            // Keys are also missing after a flush, which the server then reports instead.
            if !self
                .read_page(partition)?
                .rewound
                .is_superset(&page.rewound)
            {
                return Err(Error::Transient(
                    "the keys were replaced during their check".into(),
                ));
            }
        }
        self.table.apply(page)?;
        self.table.database.execute("COMMIT").map(|()| true)
    }

    fn read_page(&mut self, partition: usize) -> Result<Page> {
        loop {
            let mut request = ArgList::of(&["SINK", "READ", &self.name]);
            request.push(overwrite::cursor_to_send(self.options, &self.cursor)?);
            let error = match self.cluster.owner(partition)?.call(&request) {
                Err(error @ Error::Fatal(_)) if self.options.read_through => error,
                reply => return Page::parse(&reply?),
            };
            // The server refuses a cursor that is behind the acknowledged one. That is no fault of
            // the table if a competing connector has committed since this one read its cursor.
            let stored = registry::cursor(&mut self.table)?;
            if stored == self.cursor {
                return Err(error);
            }
            self.stand_by(sink_of(&stored))?;
        }
    }

    fn is_cursor_foreign(&self, sink: Option<SinkId>) -> bool {
        !self.cursor.is_empty() && sink_of(&self.cursor) != sink
    }

    /// The stored cursor is not from the server's sink: either the server has lost its data, or
    /// another cluster writes the table. Fails on evidence of the latter. Returns false if a
    /// competing connector has taken over first.
    fn prepare_takeover(&mut self, page: &Page) -> Result<bool> {
        let sink = sink_of(&page.cursor);
        // This server still has its sink, so it has lost nothing.
        if *self.own_sink == sink {
            return Err(self.shared_table());
        }
        let is_allowed = if self.options.takes_over() {
            true
        } else if self.options.read_through {
            // Until the server had the sink again, an `INCR` started from zero instead of its row.
            // A flush removes such a key from memory, but not from the page.
            page.changes.is_empty() && !may_have_keys(self.cluster, self.table.prefix)?
        } else {
            // A connector that has followed this server has seen it lose its data.
            self.own_sink.is_some() || !may_have_keys(self.cluster, self.table.prefix)?
        };
        for _ in 0..=LATE_COMMITS_MAX {
            sleep(STANDBY_INTERVAL);
            let previous = std::mem::replace(&mut self.cursor, registry::cursor(&mut self.table)?);
            if !self.is_cursor_foreign(sink) {
                return Ok(false);
            }
            if previous == self.cursor && !is_allowed {
                return Err(self.takeover_refused());
            }
            if previous == self.cursor {
                let consequence = if self.options.read_through && !self.options.takes_over() {
                    "it continues from the rows"
                } else {
                    let cause = "Corewheel has lost the sink, or is another cluster";
                    overwrite::check_rows(self.options, &mut self.table, cause)?;
                    "its keys now overwrite their rows"
                };
                log!(
                    "warning: Corewheel has lost the sink that wrote {}, or is another cluster; \
                     {consequence}",
                    self.table.name
                );
                return Ok(true);
            }
        }
        Err(self.shared_table())
    }

    fn takeover_refused(&self) -> Error {
        let alternative = if self.options.read_through {
            "pass --reset --discard-keys to continue from the rows".to_owned()
        } else {
            format!("run SINK DROP {} and use another --table", self.name)
        };
        Error::Fatal(format!(
            "another cluster wrote {}, or this one has lost its data, so its keys could overwrite \
             newer rows; pass --take-over to go ahead, or {alternative}",
            self.table.name
        ))
    }

    fn shared_table(&self) -> Error {
        let conflict = format!(
            "another cluster writes the prefix {:?} to {}",
            self.table.prefix, self.table.name
        );
        Error::Fatal(format!(
            "{conflict}; give one of the two another --table, and run SINK DROP {} there",
            self.name
        ))
    }

    /// Adopts the cursor of a competing connector.
    fn stand_by(&mut self, sink: Option<SinkId>) -> Result<()> {
        log!("standing by: another connector has advanced the cursor");
        loop {
            let previous = std::mem::replace(&mut self.cursor, registry::cursor(&mut self.table)?);
            if self.options.once || previous == self.cursor || self.is_cursor_foreign(sink) {
                return Ok(());
            }
            heartbeat::beat();
            sleep(STANDBY_INTERVAL);
        }
    }

    /// Whether no partition has moved since the previous call. A pass during a move can count one
    /// partition twice and miss another. The first call returns false, so a further pass also
    /// acknowledges the final cursor.
    fn is_map_unchanged(&mut self, previous: &mut Option<Vec<Option<u64>>>) -> Result<bool> {
        let epochs = self
            .cluster
            .settled_epochs()
            .inspect_err(|_| sleep(MAINTENANCE_INTERVAL))?;
        Ok(previous.replace(epochs) == *previous)
    }
}
