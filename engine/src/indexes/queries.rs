//! Runs queries and background work on one core's indexes, one slice at a time.

use super::source::Database;
use super::{IndexQuery, Indexes, LocalIndex, Pending};
use crate::groups::Groups;
use base::request::{Job, ReplyHandle};
use base::slot_map::CoreId;
use config::settings::Settings;
use netio::{Kernel, MonotonicNs, Now};
use persistence::records::catalog::unknown_index;
use persistence::wal::buffer::WalBuffer;
use replication::GroupId;
use search::{Error, Execution, Partial, Partitions, Verb};
use shards::command::COMMANDS_BY_NUMBER;
use shards::partitions::State;
use shards::wal::Lsn;
use shards::{Db, Eviction, PartitionId, Shard};
use std::ops::Range;
use std::sync::Arc;

/// Unfinished queries per index and core.
const RUNNING_MAX: usize = 1024;
/// How many of them take turns. The others wait after their first slice, which bounds the memory of
/// partial results.
const ACTIVE_MAX: usize = 16;

/// One core's indexes and what they need from it, for the duration of a call.
pub(crate) struct Context<'a, K> {
    pub(crate) indexes: &'a mut Indexes,
    pub(crate) kernel: &'a mut K,
    pub(crate) shard: &'a mut Shard,
    pub(crate) wal: &'a mut WalBuffer,
    pub(crate) settings: &'a Settings,
    pub(crate) groups: &'a Groups,
    /// The partitions of the shard.
    pub(crate) partitions: Range<u16>,
    pub(crate) now: Now,
    pub(crate) is_loading: bool,
    /// For the event loop to send after the call.
    pub(crate) responses: Vec<Response>,
}

/// This core's result of a query.
pub(crate) struct Response {
    pub(crate) to: CoreId,
    pub(crate) handle: ReplyHandle,
    pub(crate) result: Box<Result<Partial, Error>>,
    pub(crate) busy_ns: u64,
    /// The LSN that must commit first.
    pub(crate) until: Lsn,
}

/// A query that has run one slice. The event loop deletes its documents, if any, and passes it to
/// [`Context::end_slice`].
pub(crate) struct Slice {
    at: usize,
    db: Db,
    execution: Execution<Pending>,
    /// Whether the query is done.
    progress: Result<bool, Error>,
    started_ns: u64,
    /// Where the query is queued if it is not done.
    position: usize,
}

impl Slice {
    /// For `FT.DROPINDEX DD`, calls `delete` with whether the keys found so far are JSON, and with
    /// those. It leaves the ones that must wait.
    pub(crate) fn delete_documents(
        mut self,
        delete: impl FnOnce(Db, bool, &mut Vec<Vec<u8>>) -> Result<(), Error>,
    ) -> Slice {
        if self.execution.plan().verb == Verb::Drop {
            let found = self.execution.take_keys();
            let is_json = self.execution.plan().schema.json_paths().is_some();
            let keys = &mut self.execution.context.to_delete;
            keys.extend(found);
            self.progress = delete(self.db, is_json, keys)
                .and(self.progress)
                .map(|is_done| is_done && keys.is_empty());
        }
        self
    }
}

impl<K: Kernel> Context<'_, K> {
    /// Does one slice of background work and one of a query, on the next busy index. `commands` is
    /// the core's command count.
    pub(crate) fn serve_next(&mut self, commands: u64) -> Option<Slice> {
        let at = self.indexes.next_busy()?;
        self.indexes.last_served = at;
        if !self.catch_up(at) {
            return None;
        }
        self.link_vectors(at, commands);
        let running = &mut self.indexes.local[at].running;
        let execution = (!running.is_empty()).then(|| running.remove(0))?;
        Some(self.run_slice(at, execution, ACTIVE_MAX - 1))
    }

    /// Linking a vector takes far longer than an ordinary iteration, so it gets at most half the
    /// time while clients are active.
    fn link_vectors(&mut self, at: usize, commands: u64) {
        let indexes = &mut *self.indexes;
        let started_ns = self.kernel.stamp_ns();
        let LocalIndex {
            db, index, running, ..
        } = &mut indexes.local[at];
        if started_ns < indexes.link_after_ns || !index.has_work() {
            return;
        }
        index.link_vectors_of(&Database::new(self.shard, *db, self.now.wall.0));
        if std::mem::replace(&mut indexes.commands_seen, commands) != commands
            || !running.is_empty()
        {
            indexes.link_after_ns =
                started_ns + 2 * self.kernel.stamp_ns().saturating_sub(started_ns);
        }
    }

    /// Does a slice of backfill. Returns whether the index may be queried now.
    fn catch_up(&mut self, at: usize) -> bool {
        let now = self.now.wall.0;
        let LocalIndex {
            db, index, running, ..
        } = &mut self.indexes.local[at];
        let is_current = index.catch_up(&Database::new(self.shard, *db, now), running);
        self.indexes.charge(self.shard);
        is_current
    }

    /// Starts a query at its position in the request order. Most finish in this first slice.
    pub(crate) fn begin_query(
        &mut self,
        from: CoreId,
        handle: ReplyHandle,
        query: &Arc<IndexQuery>,
    ) -> Option<Slice> {
        let IndexQuery {
            request,
            plan,
            readable,
            reader,
        } = &**query;
        let deadline = MonotonicNs(self.now.monotonic.0 + plan.timeout_ms * 1_000_000);
        let pending = Pending {
            query: query.clone(),
            from,
            handle,
            deadline,
            busy_ns: 0,
            to_delete: Vec::new(),
        };
        let found = self
            .indexes
            .local
            .iter()
            .position(|local| local.db == request.db && *local.index.schema() == plan.schema);
        let Some(at) = found else {
            self.fail_without_index(&pending);
            return None;
        };
        let is_current = !self.indexes.is_paused(at) && self.catch_up(at);
        let partitions = self.searchable_partitions() & plan.partial.unwrap_or(Partitions::ALL);
        let LocalIndex { index, running, .. } = &mut self.indexes.local[at];
        if plan.verb == Verb::Info {
            let stats = index.stats(readable.as_ref());
            self.finish(&pending, Ok(stats));
        } else if running.len() >= RUNNING_MAX {
            self.finish(
                &pending,
                Err(Error::new(
                    "TRYAGAIN",
                    format!("{RUNNING_MAX} queries are already running on this index"),
                )),
            );
        } else {
            let mut execution = Execution::new(plan.clone(), partitions, readable.clone(), pending);
            execution.identify_reader((*reader, request.command));
            if is_current {
                return Some(self.run_slice(at, execution, RUNNING_MAX));
            }
            running.push(execution);
        }
        None
    }

    /// The partitions that this core owns. A frozen one is excluded, because another group may
    /// already be writing to it.
    fn searchable_partitions(&self) -> Partitions {
        let group = self.groups.view().map(|view| view.own);
        let is_owned = |partition: &u16| {
            let ownership = || self.shard.partitions().ownership(PartitionId(*partition));
            group.is_none_or(|group| {
                ownership().map_or(group == GroupId::FIRST, |ownership| {
                    ownership.state == State::Owned
                })
            })
        };
        self.partitions
            .clone()
            .filter(is_owned)
            .map(|partition| partition as u8)
            .collect()
    }

    fn run_slice(
        &mut self,
        at: usize,
        mut execution: Execution<Pending>,
        position: usize,
    ) -> Slice {
        let started_ns = self.kernel.stamp_ns();
        let db = self.indexes.local[at].db;
        if execution.plan().verb == Verb::Drop {
            let owned = self.searchable_partitions();
            execution.restrict(owned);
            execution
                .context
                .to_delete
                .retain(|key| owned.contains(self.shard.key(key).partition().0 as u8));
        }
        let progress = execution.step(
            &self.indexes.local[at].index,
            &Database::new(self.shard, db, self.now.wall.0),
        );
        Slice {
            at,
            db,
            execution,
            progress,
            started_ns,
            position,
        }
    }

    /// Responds, or queues the query for another slice.
    pub(crate) fn end_slice(&mut self, slice: Slice) {
        let Slice {
            at,
            mut execution,
            progress,
            started_ns,
            position,
            ..
        } = slice;
        execution.context.busy_ns += self.kernel.stamp_ns().saturating_sub(started_ns);
        if progress == Ok(false) {
            let running = &mut self.indexes.local[at].running;
            return running.insert(position.min(running.len()), execution);
        }
        let result = progress.map(|_| execution.take_result());
        self.finish(&execution.context, result);
    }

    /// Fails the queries that have timed out or cannot finish.
    pub(crate) fn expire_queries(&mut self, is_draining: bool) {
        let now = self.now.monotonic;
        let mut expired = Vec::new();
        for LocalIndex {
            index,
            running,
            paused_by,
            ..
        } in &mut self.indexes.local
        {
            // Only the server's limit evicts without a write.
            let may_evict =
                *paused_by == Some("maxmemory") && self.settings.policy != Eviction::NoEviction;
            let cannot_finish = is_draining || (paused_by.is_some() && !may_evict);
            let overdue = running.extract_if(.., |execution| {
                cannot_finish || execution.context.deadline <= now
            });
            expired
                .extend(overdue.map(|execution| (execution.context, index.progress(), *paused_by)));
        }
        for (pending, progress, paused_by) in expired {
            let error = if is_draining {
                Error::new("TRYAGAIN", "the server is shutting down")
            } else if let Some(limit) = paused_by {
                Error::new(
                    "OOM",
                    format!(
                        "the index does not fit in '{limit}'; free memory, raise the limit or drop \
                         the index"
                    ),
                )
            } else if progress < 1.0 {
                Error::new(
                    "TIMEOUT",
                    "the index is still being built; FT.INFO shows the progress",
                )
            } else {
                Error::new(
                    "TIMEOUT",
                    format!(
                        "the query took longer than {} ms",
                        pending.query.plan.timeout_ms
                    ),
                )
            };
            self.finish(&pending, Err(error));
        }
    }

    /// Fails a query whose index this core does not have.
    pub(crate) fn fail_without_index(&mut self, pending: &Pending) {
        let db = pending.query.request.db;
        let name = pending.query.plan.schema.name();
        let error = if self.is_loading {
            Error::new("LOADING", "Corewheel is loading the dataset in memory")
        } else if self
            .indexes
            .local
            .iter()
            .any(|local| local.db == db && local.index.schema().name() == name)
        {
            Error::new(
                "TRYAGAIN",
                "the definition of the index changed during the query",
            )
        } else {
            unknown_index(name.as_bytes())
        };
        self.finish(pending, Err(error));
    }

    /// Responds once the writes and expirations that the result may reveal are committed.
    fn finish(&mut self, pending: &Pending, result: Result<Partial, Error>) {
        let request = &pending.query.request;
        let now = self.now.wall.0;
        let Context { shard, wal, .. } = self;
        let until = if result.is_err() || !wal.is_on() {
            Lsn(0)
        } else if pending.query.plan.verb == Verb::Drop {
            wal.lsn_to_await(wal.durability_policy().level(request.db), wal.last())
        } else {
            let command = request.command;
            let db = request.db;
            let proto = request.proto;
            let job = Job {
                command,
                args: request.args(),
                key: shard.key(b""),
                db,
                proto,
                now,
                no_touch: true,
            };
            wal.depends(shard, &job, COMMANDS_BY_NUMBER[usize::from(command)])
        };
        let Pending {
            from,
            handle,
            busy_ns,
            ..
        } = *pending;
        self.responses.push(Response {
            to: from,
            handle,
            result: Box::new(result),
            busy_ns,
            until,
        });
    }
}
