//! What every core answers about itself, and the commands about the server as a whole: `TIME`, `SHUTDOWN`, `WAITAOF`, ….

use crate::commands::{NEVER, stats_of};
use crate::exec::executor::Executor;
use crate::mesh::scatter_gather::{CoreStats, DbStats, ShardQuery, ShardResponse};
use crate::mesh::slot_map::CoreId;
use crate::net::connection::Stalls;
use crate::pubsub::ChannelKind;
use crate::runtime::core::Core;
use crate::txn::locks::Request;
use netio::{ConnId, Kernel, MonotonicNs, Now};
use shards::command::errors;
use shards::number;
use shards::wire::{Proto, Reply};
use shards::{Db, Slot};
use std::time::Duration;

/// `TIME`
pub(super) fn time<K: Kernel>(core: &mut Core<K>, _id: ConnId, request: &Request, out: &mut Vec<u8>) {
    tell_time(core.kernel.now(), &mut Reply::new(out, request.proto));
}

/// Seconds since 1970 and the microseconds past them.
pub(crate) fn tell_time(now: Now, reply: &mut Reply<'_>) {
    let ms = now.wall.0;
    let us = ms % 1000 * 1000 + u64::from(now.wall_us_part);
    reply.array(2);
    reply.bulk_integer((ms / 1000) as i64);
    reply.bulk_integer(us as i64);
}

/// When a timeout of so many milliseconds, which begins now, is over. Zero means never.
pub(super) fn timeout_of<K: Kernel>(core: &Core<K>, ms: i64) -> MonotonicNs {
    match ms {
        0 => NEVER,
        ms => MonotonicNs(core.now.monotonic.0.saturating_add((ms as u64).saturating_mul(1_000_000))),
    }
}

/// `WAITAOF numlocal numreplicas timeout`: waits until everything that any core has logged is durable here, and for replicas,
/// of which none counts: they are not asked what is on their disks.
pub(super) fn waitaof<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let numbers = [1, 2].map(|index| number::parse_i64(args.get(index)));
    let [Some(local), Some(replicas)] = numbers else { return reply.error(errors::NOT_INTEGER) };
    if !(0..=1).contains(&local) {
        return reply.error("ERR value is out of range, must be between 0 and 1");
    }
    let Some(timeout) = number::parse_i64(args.get(3)) else {
        return reply.error("ERR timeout is not an integer or out of range");
    };
    if timeout < 0 {
        return reply.error("ERR timeout is negative");
    }
    let logs = core.executor.journal.is_on();
    if local > 0 && !logs {
        return reply.error("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
    }
    if local > 0 && core.executor.journal.has_gap(request.db) {
        return reply
            .error("ERR the log has just begun, and counts when its first snapshot is there: see log_base_pending of INFO persistence");
    }
    let (until, proto) = (timeout_of(core, timeout), request.proto);
    match (local, replicas) {
        (0, ..=0) if !logs => tell_synced(false, &mut reply),
        // Nothing to wait for; how it stands is told all the same.
        (0, ..=0) => core.scatter(
            id,
            ShardQuery::Stats,
            Box::new(|_, _, findings, reply| {
                tell_synced(stats_of(findings).iter().filter_map(|core| core.log).all(|log| log.synced_lsn >= log.lsn), reply);
            }),
        ),
        (0, _) => core.wait_for_timeout(id, until, synced_reply(false, proto)),
        (_, ..=0) => {
            core.scatter(id, ShardQuery::Sync, Box::new(|_, _, _, reply| tell_synced(true, reply)));
            core.set_gather_timeout(id, until, synced_reply(false, proto));
        }
        (_, _) => {
            // Answered when the timeout is over; whether everything is durable by then is found out meanwhile.
            core.scatter(id, ShardQuery::Sync, Box::new(move |core, id, _, _| core.wait_for_timeout(id, until, synced_reply(true, proto))));
            core.set_gather_timeout(id, until, synced_reply(false, proto));
        }
    }
}

fn synced_reply(is_synced: bool, proto: Proto) -> Vec<u8> {
    let mut bytes = Vec::new();
    tell_synced(is_synced, &mut Reply::new(&mut bytes, proto));
    bytes
}

/// How many copies hold everything durably: this one or none, and no replica.
fn tell_synced(is_synced: bool, reply: &mut Reply<'_>) {
    reply.array(2);
    reply.integer(is_synced.into());
    reply.integer(0);
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT]`: the connection closes instead of an answer.
pub(super) fn shutdown<K: Kernel>(core: &mut Core<K>, _id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let (mut save, mut nosave, mut abort, mut hurry) = (false, false, false, false);
    for word in args.iter_from(1) {
        match word.to_ascii_lowercase().as_slice() {
            b"save" => save = true,
            b"nosave" => nosave = true,
            b"abort" => abort = true,
            b"now" | b"force" => hurry = true,
            _ => return reply.error(errors::SYNTAX),
        }
    }
    if (abort && (save || nosave || hurry)) || (save && nosave) {
        return reply.error(errors::SYNTAX);
    }
    if abort {
        return reply.error("ERR No shutdown in progress.");
    }
    // An orderly end makes the whole log durable; what is in no log is for SAVE.
    if save && !core.executor.settings.ladder().logs_all() {
        return reply.error(
            "ERR Errors trying to SHUTDOWN. Not everything is logged (durability none), and so SHUTDOWN cannot save it. Use SHUTDOWN NOSAVE.",
        );
    }
    tracing::info!("a client asked for the end: SHUTDOWN");
    core.shared.stop();
    core.begin_stop();
}

/// `LOLWUT [VERSION n] [...]`
pub(super) fn lolwut<K: Kernel>(core: &mut Core<K>, _id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let cores = usize::from(core.placement.core_count());
    let rim: String = "─".repeat(cores.min(16) * 4 + 1);
    let hubs: String = (0..cores.min(16)).map(|_| "│ ◉ ").collect();
    let text = format!(
        "┌{rim}┐\n│ {hubs}\n└{rim}┘\nEvery core turns its own wheel; none waits for another.\n\nCorewheel ver. {}, which speaks as Redis ver. {}\n",
        env!("CARGO_PKG_VERSION"),
        super::REDIS_VERSION
    );
    Reply::new(out, request.proto).verbatim(text.as_bytes());
}

impl<K: Kernel> Core<K> {
    /// This core's answer to a question put to all.
    pub(crate) fn answer_query(&mut self, question: &ShardQuery) -> ShardResponse {
        match question {
            ShardQuery::Run(request, now) => return self.run_everywhere(request, *now),
            ShardQuery::Stats => return ShardResponse::Stats(Box::new(self.stats())),
            ShardQuery::ResetStats => {
                self.executor.metrics.reset();
                self.executor.quotas.reset_counts();
                self.executor.shard.reset_counts();
            }
            ShardQuery::Clients(filter) => return ShardResponse::Clients(self.client_lines(filter)),
            ShardQuery::Kill(filter, connected_by) => return ShardResponse::Killed(self.close_clients(filter, *connected_by)),
            ShardQuery::Unblock(client_id, ending) => return self.unblock_client(*client_id, *ending),
            ShardQuery::EndWait { home, ticket, ending } => {
                return ShardResponse::Count(u64::from(self.end_wait_of(*home, *ticket, *ending)));
            }
            ShardQuery::Slowlog { count_max } => {
                return ShardResponse::Slowlog(self.executor.slowlog.requests().take(*count_max).cloned().collect());
            }
            ShardQuery::HotKeys { count_max } => return ShardResponse::HotKeys(self.executor.heat.hottest(*count_max)),
            ShardQuery::BigKeys { count_max } => {
                let Executor { heat, shard, .. } = &self.executor;
                return ShardResponse::BigKeys(heat.biggest(shard, self.now.wall.0, *count_max));
            }
            ShardQuery::Traces => return ShardResponse::Traces(self.journeys.take_finished()),
            ShardQuery::SlowlogLen => return ShardResponse::Count(self.executor.slowlog.requests().len() as u64),
            ShardQuery::SlowlogReset => self.executor.slowlog.clear(),
            ShardQuery::Latency => return ShardResponse::Latency(self.executor.latency.events().to_vec()),
            ShardQuery::LatencyReset(names) => return ShardResponse::Count(self.executor.latency.reset(names) as u64),
            ShardQuery::Sync => self.depend_on_all(),
            ShardQuery::OpenListeners(settings) => {
                if let Err(error) = self.open_listeners(settings) {
                    return ShardResponse::Failed(error.to_string());
                }
            }
            ShardQuery::CloseListeners => self.close_listeners_left(),
            ShardQuery::Settings(told) => {
                // Somebody may have changed them again since that was said.
                let settings = self.shared.settings.get(told);
                // Whoever asks for more safety is told that it holds when it holds for what was there before, too.
                if settings.ladder() != *self.executor.journal.ladder() {
                    self.depend_on_all();
                }
                self.apply_settings(settings);
                self.sync_listeners();
                self.account_all_clients();
            }
            ShardQuery::Users => self.refresh_users(),
            ShardQuery::Pause { until_ns, writes_only } => self.pause_clients(*until_ns, *writes_only),
            ShardQuery::Monitored => {
                self.monitored = true;
                self.flush_monitor_feed();
            }
            ShardQuery::CountInSlot(slot) => {
                let now = self.now_ms();
                return ShardResponse::Count(self.executor.shard.count_in_slot(*slot, now) as u64);
            }
            ShardQuery::Pin(request) => {
                let pinned = self.pin(request);
                return ShardResponse::Pinned(self.id, pinned.args().iter_from(0).map(<[u8]>::to_vec).collect());
            }
            ShardQuery::ChangeLibraries(request) => return self.change_libraries(request),
            ShardQuery::Pack { keys, holds } => return self.pack(keys, *holds),
            ShardQuery::LetGo(watched) => return self.remove_unchanged(watched),
            ShardQuery::KillScript { functions } => return ShardResponse::Killing(self.kill_scripts(*functions)),
            ShardQuery::RunningScript => return ShardResponse::Running(self.running_script().map(Box::new)),
            ShardQuery::Watch(keys) => {
                let (placement, id) = (self.placement, self.id);
                let mine = keys.iter().filter(|(_, key)| placement.core_of(Slot::of(key)) == id).cloned();
                return ShardResponse::Watched(self.watch_own(&mine.collect::<Vec<_>>()));
            }
            ShardQuery::Digest => return ShardResponse::Count(self.digest()),
            ShardQuery::DigestValues(db, keys) => {
                let now = self.now_ms();
                let shard = &self.executor.shard;
                return ShardResponse::Counts(keys.iter().map(|key| shard.digest_of_value(*db, &shard.key(key), now)).collect());
            }
            ShardQuery::Reload => {
                let now = self.now_ms();
                if let Err(error) = self.executor.shard.reload(now) {
                    return ShardResponse::Failed(error.text().to_owned());
                }
            }
            ShardQuery::Populate(population) => {
                self.populate(population);
                self.depend_on_all();
            }
            ShardQuery::Standing => return ShardResponse::Standing(self.replication.standing().map(Box::new)),
            ShardQuery::Erase { db, prefix, places } => {
                let (_, from) = places.iter().find(|(core, _)| *core == self.id).expect("who is asked has a place");
                return ShardResponse::Erased(Box::new(self.erase_some(*db, prefix, *from)));
            }
            ShardQuery::KeysInSlot { slot, count_max } => return ShardResponse::Keys(self.keys_in_slot(*slot, *count_max)),
            ShardQuery::Sleep { ns } => std::thread::sleep(Duration::from_nanos(*ns)),
            ShardQuery::ActiveExpire(on) => self.active_expire = *on,
            ShardQuery::DebugInScripts(on) => self.scripts_may_debug = *on,
            ShardQuery::DebugObject(request, now) => return self.run_debug_object(request, *now),
            ShardQuery::FindClient(client_id) => {
                let found = self.connections.iter().flatten().find(|conn| conn.client_id == *client_id);
                return ShardResponse::Client(found.map(|conn| conn.id));
            }
            ShardQuery::Listen(cacher, prefixes) => self.on_broadcast_prefixes(*cacher, prefixes),
            ShardQuery::Listened { space, pattern } => return ShardResponse::Keys(self.names_listened(*space, pattern.as_deref())),
            ShardQuery::Listeners { space, names } => return ShardResponse::Counts(self.count_listeners(*space, names)),
        }
        ShardResponse::Done
    }

    /// What this core has counted and holds.
    fn stats(&mut self) -> CoreStats {
        let now = self.now_ms();
        let shard = &self.executor.shard;
        let conns = || self.connections.iter().flatten();
        let mut clients = vec![0; usize::from(shard.db_count())];
        conns().filter(|conn| conn.is_tenant()).for_each(|conn| clients[usize::from(conn.db.0)] += 1);
        let dbs = (0..shard.db_count()).map(Db).zip(shard.bytes_by_db()).zip(clients).map(|((db, bytes), clients)| {
            let felt = self.executor.quotas.counts(db);
            DbStats {
                keys: shard.len(db) as u64,
                timed: shard.len_with_deadline(db) as u64,
                hashes_timed: shard.len_with_field_deadlines(db) as u64,
                ttl_ms_mean: shard.ttl_ms_mean(db, now),
                bytes: bytes as u64,
                clients,
                commands: self.executor.metrics.commands_by_db.get(usize::from(db.0)).copied().unwrap_or(0),
                waits: felt.waits,
                refusals: felt.refusals,
            }
        });
        let dbs = dbs.collect();
        CoreStats {
            core: self.id,
            metrics: self.executor.metrics.clone(),
            counts: *shard.counts(),
            dbs,
            clients: self.connection_count as u64,
            cluster_clients: conns().filter(|conn| conn.modes.has(crate::net::connection::Modes::CLUSTER_PORT)).count() as u64,
            monitors: self.monitors.len() as u64,
            listeners: conns().filter(|conn| conn.modes.has(crate::net::connection::Modes::LISTENER)).count() as u64,
            listened: [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard].map(|space| self.hashes_listened(space)),
            trackers: conns().filter(|conn| conn.modes.has(crate::net::connection::Modes::CACHES)).count() as u64,
            copies: (self.copies.counts().0 as u64, self.copies.counts().1 as u64),
            prefixes: self.copies.prefix_count() as u64,
            messages_dropped: self.pubsub.dropped,
            blocked: self.blocked.stats(),
            paused: conns().filter(|conn| conn.stalls.has(Stalls::PAUSE)).count() as u64,
            stalled: conns().filter(|conn| conn.stalls.any()).count() as u64,
            waiting: self.executor.holds.waiters() as u64,
            memory: shard.memory(),
            removed_large: shard.removed_large_now() as u64,
            held: self.memory_usage(),
            client_input_max: conns().map(|conn| conn.input.capacity() as u64).max().unwrap_or(0),
            client_output_max: conns().map(|conn| conn.output.capacity() as u64).max().unwrap_or(0),
            monitor_lines_dropped: self.monitor_lines_dropped,
            log: self.log_stats(),
            replication: self.replication.standing().map(Box::new),
            changes_unsaved: self.changes_unsaved(),
            clock_ahead_ms: self.entry_clock.ahead_ms(),
            age_ns: self.now.monotonic.since(self.started),
        }
    }

    /// Keys of one slot of database 0, at most so many; none if the slot is another core's.
    fn keys_in_slot(&mut self, slot: Slot, count_max: usize) -> Vec<Vec<u8>> {
        let now = self.now_ms();
        let mut keys = Vec::new();
        if count_max > 0 {
            self.executor.shard.visit_slot(slot, now, &mut |found| {
                keys.push(found.key.to_vec());
                keys.len() < count_max
            });
        }
        keys
    }

    /// A number that two servers share exactly when all their databases hold the same.
    fn digest(&self) -> u64 {
        let now = self.now.wall.0;
        let shard = &self.executor.shard;
        // Turned by the database's number, so that the same key in another database is another thing.
        (0..shard.db_count()).fold(0, |all, db| all ^ shard.digest(Db(db), now).rotate_left(u32::from(db)))
    }

    /// The address at which this connection's client reaches a core.
    pub(crate) fn node_address(&mut self, id: ConnId, core: CoreId) -> (String, u16) {
        let host = self.kernel.local_addr(id).map_or_else(|| "127.0.0.1".to_owned(), |addr| addr.ip().to_string());
        let settings = &self.executor.settings;
        let port = settings.cluster_port_first.map_or(settings.port, |first| first + core.0);
        (host, port)
    }
}
