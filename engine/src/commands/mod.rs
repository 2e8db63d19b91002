//! Commands the engine answers itself: about connections, settings, counts and the other cores.
//!
//! A file per noun. Each handler is a [`CommandHandler`]; what needs every core's word is a [`Gather`].

mod acl;
mod authorize;
mod client;
mod cluster;
mod command;
mod config;
mod connection;
mod debug;
mod functions;
mod gateway;
mod hotkeys;
mod info;
pub(crate) mod keyspace;
mod latency;
mod memory;
mod metrics;
mod migrate;
mod module;
mod monitor;
pub(crate) mod multi;
mod namespace;
mod persistence;
mod pubsub;
mod redaction;
mod replication;
pub(crate) mod scripting;
mod sentinel;
mod server;
mod slowlog;
mod tracking;

pub(crate) use authorize::{Logins, PROTECTED, WRONG_PASS};
pub(crate) use debug::debug_in_script;
pub(crate) use multi::watched_of;
pub(crate) use redaction::audited;
pub(crate) use server::tell_time;

use crate::mesh::channels::Channel;
use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::mesh::scatter_gather::{CoreStats, DbStats, ShardQuery, ShardResponse};
use crate::mesh::slot_map::CoreId;
use crate::net::connection::Stalls;
use crate::runtime::core::Core;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::request_trace::{Times, TraceSample};
use crate::txn::locks::Request;
use crate::txn::shard_transfer::BUSY;
use netio::{ConnId, Kernel, MonotonicNs};
use shards::command::COMMANDS_BY_NUMBER;
use shards::wire::Reply;

/// The version of Redis whose behaviour clients may expect. Some refuse to work with less; none may see more than there is.
pub(crate) const REDIS_VERSION: &str = "7.4.1";

/// What cluster commands are answered when cores do not show themselves as nodes. Clients look for these very words.
const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";

/// Answers one command of one connection.
///
/// Writes exactly one reply to the last argument; or none, if it began a survey, which will.
pub(crate) type CommandHandler<K> = fn(&mut Core<K>, ConnId, &Request, &mut Vec<u8>);

/// A question that was put to every core, at the core that asked.
pub(crate) struct Gather<K: Kernel> {
    waiting: usize,
    findings: Vec<ShardResponse>,
    /// None if the reply was given without waiting any longer.
    then: Option<GatherCallback<K>>,
    /// When, and with what reply, that happens.
    patience: Option<(MonotonicNs, Vec<u8>)>,
}

/// The connection of a script that is answered.
const NO_CONNECTION: ConnId = ConnId { index: u32::MAX, generation: 0 };

/// A moment that never comes.
pub(crate) const NEVER: MonotonicNs = MonotonicNs(u64::MAX);

/// Makes one reply out of all cores' findings, which come in no particular order; or none, if it began another survey, which will.
pub(crate) type GatherCallback<K> = Box<dyn FnOnce(&mut Core<K>, ConnId, Vec<ShardResponse>, &mut Reply<'_>) + Send>;

/// The handlers by command number.
pub(crate) fn table<K: Kernel>() -> Vec<Option<CommandHandler<K>>> {
    COMMANDS_BY_NUMBER.iter().map(|command| serve_of(command.full_name)).collect()
}

/// The handler of a command the engine answers, by full name.
fn serve_of<K: Kernel>(name: &str) -> Option<CommandHandler<K>> {
    Some(match name {
        "acl|addtoken" => acl::addtoken,
        "acl|cat" => acl::cat,
        "acl|delrole" => acl::delrole,
        "acl|deltoken" => acl::deltoken,
        "acl|deluser" => acl::deluser,
        "acl|dryrun" => acl::dryrun,
        "acl|genpass" => acl::genpass,
        "acl|getrole" => acl::getrole,
        "acl|getuser" => acl::getuser,
        "acl|list" => acl::list,
        "acl|load" => acl::load,
        "acl|log" => acl::log,
        "acl|roles" => acl::roles,
        "acl|save" => acl::save,
        "acl|setrole" => acl::setrole,
        "acl|setuser" => acl::setuser,
        "acl|users" => acl::users,
        "acl|whoami" => acl::whoami,
        "asking" | "readonly" | "readwrite" => connection::cluster_word,
        "auth" => connection::auth,
        "bgrewriteaof" => persistence::bgrewriteaof,
        "bgsave" => persistence::bgsave,
        "client|caching" => tracking::caching,
        "client|getname" => client::getname,
        "client|getredir" => tracking::getredir,
        "client|id" => client::id,
        "client|info" => client::info,
        "client|kill" => client::kill,
        "client|list" => client::list,
        "client|maint_notifications" => client::maint_notifications,
        "client|no-evict" => client::no_evict,
        "client|no-touch" => client::no_touch,
        "client|pause" => client::pause,
        "client|reply" => client::reply,
        "client|setinfo" => client::setinfo,
        "client|setname" => client::setname,
        "client|tracking" => tracking::tracking,
        "client|trackinginfo" => tracking::trackinginfo,
        "client|unblock" => client::unblock,
        "client|unpause" => client::unpause,
        "command" => command::command,
        "command|count" => command::count,
        "command|docs" => command::docs,
        "command|getkeys" => command::getkeys,
        "command|getkeysandflags" => command::getkeysandflags,
        "command|info" => command::info,
        "command|list" => command::list,
        "config|get" => config::get,
        "config|resetstat" => config::resetstat,
        "config|rewrite" => config::rewrite,
        "config|set" => config::set,
        "debug" => debug::debug,
        "discard" => multi::discard,
        "echo" => connection::echo,
        "eval" | "eval_ro" | "evalsha" | "evalsha_ro" | "fcall" | "fcall_ro" => scripting::eval,
        "exec" => multi::exec,
        "failover" => replication::failover,
        "hello" => connection::hello,
        "hotkeys" => hotkeys::hotkeys,
        "bigkeys" => hotkeys::bigkeys,
        "gateway|as" => gateway::act_as,
        "gateway|backup" => gateway::back_up,
        "gateway|config" => gateway::configure,
        "gateway|metrics" => gateway::tell_metrics,
        "gateway|open" => gateway::open,
        "gateway|state" => gateway::state,
        "gateway|tls" => gateway::tell_tls,
        "gateway|trace" => gateway::trace,
        "gateway|traces" => gateway::tell_traces,
        "function|delete" | "function|flush" | "function|load" | "function|restore" => functions::change,
        "function|dump" => functions::dump,
        "function|kill" => functions::kill,
        "function|list" => functions::list,
        "function|stats" => functions::stats,
        "info" => info::info,
        "lastsave" => persistence::lastsave,
        "latency|doctor" => latency::doctor,
        "latency|graph" => latency::graph,
        "latency|histogram" => latency::histogram,
        "latency|history" => latency::history,
        "latency|latest" => latency::latest,
        "latency|reset" => latency::reset,
        "lolwut" => server::lolwut,
        "memory|doctor" => memory::doctor,
        "memory|malloc-stats" => memory::malloc_stats,
        "memory|purge" => memory::purge,
        "memory|stats" => memory::stats,
        "migrate" => migrate::migrate,
        "module|list" => module::list,
        "module|load" | "module|loadex" | "module|unload" => module::refuse,
        "monitor" => monitor::monitor,
        "multi" => multi::multi,
        "pfselftest" => debug::pfselftest,
        "namespace|config" => namespace::configure,
        "namespace|create" => namespace::create,
        "namespace|drop" => namespace::remove,
        "namespace|erase" => namespace::erase,
        "namespace|info" => namespace::info,
        "namespace|list" => namespace::list,
        "ping" => connection::ping,
        "psubscribe" | "ssubscribe" | "subscribe" => pubsub::subscribe,
        "publish" | "spublish" => pubsub::publish,
        "pubsub|channels" | "pubsub|shardchannels" => pubsub::channels,
        "pubsub|numpat" => pubsub::numpat,
        "pubsub|numsub" | "pubsub|shardnumsub" => pubsub::numsub,
        "punsubscribe" | "sunsubscribe" | "unsubscribe" => pubsub::unsubscribe,
        "quit" => connection::quit,
        "psync" => replication::psync,
        "replconf" => replication::replconf,
        "replicaof" | "slaveof" => replication::replicaof,
        "reset" => connection::reset,
        "role" => replication::role,
        "save" => persistence::save,
        "script|debug" => scripting::debug,
        "script|exists" => scripting::exists,
        "script|flush" => scripting::flush,
        "script|kill" => scripting::kill,
        "script|load" => scripting::load,
        "select" => connection::select,
        "shutdown" => server::shutdown,
        "slowlog|get" => slowlog::get,
        "slowlog|len" => slowlog::len,
        "slowlog|reset" => slowlog::reset,
        "slowlog|times" => slowlog::times,
        "sync" => replication::sync,
        "time" => server::time,
        "unwatch" => multi::unwatch,
        "wait" => replication::wait,
        "waitaof" => server::waitaof,
        "watch" => multi::watch,
        _ if name.ends_with("|help") => command::help,
        _ if name.starts_with("sentinel|") => sentinel::sentinel,
        _ if name.starts_with("cluster|") => cluster::cluster,
        _ => return None,
    })
}

impl<K: Kernel> Core<K> {
    /// Answers a command of the engine.
    pub(crate) fn serve(&mut self, id: ConnId, request: Request, reply: &mut Vec<u8>) {
        let serve = self.serves[usize::from(request.command)].expect("the tests prove that every command of the engine has a handler");
        let started_ns = self.kernel.stamp_ns();
        self.script_shelf.error_is_counted = false;
        serve(self, id, &request, reply);
        let ns = self.kernel.stamp_ns().saturating_sub(started_ns);
        let tracking = self.executor.settings.latency_tracking;
        self.executor.metrics.count_run(request.command, ns, tracking);
        if reply.first() == Some(&b'-') {
            self.executor.metrics.commands[usize::from(request.command)].failed += 1;
            if !self.script_shelf.error_is_counted {
                self.executor.metrics.count_error(reply);
            }
        }
        if self.executor.is_slow(ns) {
            self.note_slow(id, &request, ns);
        }
    }

    /// Answers a command of the engine that a script has called. A script waits for nobody: what every core would be asked, only this one is.
    #[cold]
    pub(crate) fn serve_script(&mut self, request: &Request, reply: &mut Vec<u8>) {
        let serve = self.serves[usize::from(request.command)].expect("the tests prove that every command of the engine has a handler");
        self.script_reply = Some((request.proto, Vec::new()));
        serve(self, NO_CONNECTION, request, reply);
        if let Some((_, told)) = self.script_reply.take() {
            reply.extend_from_slice(&told);
        }
    }

    /// Remembers a slow command of the engine, without its secrets.
    #[cold]
    fn note_slow(&mut self, id: ConnId, request: &Request, ns: u64) {
        let words = redaction::shown(request.command, request.args());
        let shown = Request::of(request.command, request.db, request.proto, words.iter().map(|word| &**word));
        let now = self.now_ms();
        let addr = self.connections[id.index as usize].as_deref().map_or_else(String::new, |conn| self.peer_text(conn));
        let name = self.connection(id).and_then(|conn| conn.names.as_ref()).map_or_else(String::new, |names| names.name.clone());
        let Some(kept) = self.executor.note_slow(request.command, shown.args(), ns, now) else { return };
        if let Some(slow) = self.executor.slowlog.newest() {
            (slow.client_addr, slow.client_name) = (addr, name);
        }
        let (times, ended_ns) = (Times { apply_ns: ns, ..Times::default() }, self.kernel.stamp_ns());
        let noticed = TraceSample { slow: Some(kept), command: request.command, db: request.db, times, ended_ns, ..TraceSample::default() };
        self.executor.noticed = Some(Box::new(noticed));
    }

    /// Puts a question to every core, this one included; `then` makes the connection's reply when all have answered.
    /// The connection runs nothing else until then.
    pub(crate) fn scatter(&mut self, id: ConnId, question: ShardQuery, then: GatherCallback<K>) {
        let cores: Vec<CoreId> = self.placement.cores().collect();
        self.scatter_to(id, &cores, question, then);
    }

    /// Puts a question to some cores.
    pub(crate) fn scatter_to(&mut self, id: ConnId, cores: &[CoreId], question: ShardQuery, then: GatherCallback<K>) {
        if let Some((proto, mut told)) = self.script_reply.take() {
            let finding = self.answer_query(&question);
            then(self, id, vec![finding], &mut Reply::new(&mut told, proto));
            self.script_reply = Some((proto, told));
            return;
        }
        let Some(conn) = self.connection(id) else { return };
        let ticket = ReplyHandle { conn: id, sequence: conn.reserve_reply() };
        self.stall(id, Stalls::JOINT);
        self.surveys.insert(ticket, Gather { waiting: cores.len(), findings: Vec::new(), then: Some(then), patience: None });
        let mut own = false;
        for core in cores {
            if *core == self.id {
                own = true;
            } else {
                self.peers.put(*core, Channel::Ask, MeshMessage::Question(ticket, Box::new(question.clone())));
            }
        }
        if own {
            self.on_query(self.id, ticket, &question);
        }
    }

    /// The connection's survey is answered with `reply` at `until`, should it not have come to its end; or before, if nobody is
    /// left to hear it.
    pub(crate) fn set_gather_timeout(&mut self, id: ConnId, until: MonotonicNs, reply: Vec<u8>) {
        if let Some(survey) = self.gather_of(id).and_then(|ticket| self.surveys.get_mut(&ticket)) {
            survey.patience = Some((until, reply));
            self.patience_next = self.patience_next.min(until);
        }
    }

    /// Lets the connection wait for what cannot come: it is answered with `reply` at `until`, and runs nothing else before.
    pub(crate) fn wait_for_timeout(&mut self, id: ConnId, until: MonotonicNs, reply: Vec<u8>) {
        self.scatter_to(id, &[], ShardQuery::Sync, Box::new(|_, _, _, _| unreachable!("nobody was asked")));
        self.set_gather_timeout(id, until, reply);
    }

    /// The connection's survey, if it is still under way, and will not come to its end by itself: from now on the answer is `reply`
    /// when the time is over, or at once.
    pub(crate) fn set_timeout_reply(&mut self, ticket: ReplyHandle, reply: Vec<u8>, at_once: bool) {
        let Some(survey) = self.surveys.get_mut(&ticket).filter(|survey| survey.patience.is_some()) else { return };
        if let Some((until, last)) = &mut survey.patience {
            *last = reply;
            if at_once {
                *until = MonotonicNs(0);
                self.patience_next = MonotonicNs(0);
            }
        }
    }

    /// The survey of this connection that has not been answered; the last one, where a transaction began several.
    pub(crate) fn gather_of(&self, id: ConnId) -> Option<ReplyHandle> {
        let waiting = self.surveys.iter().filter(|(ticket, survey)| ticket.conn == id && survey.then.is_some());
        waiting.map(|(ticket, _)| *ticket).max_by_key(|ticket| ticket.sequence)
    }

    /// Lets a connection go on, unless it has another survey under way.
    pub(crate) fn end_gather_stall(&mut self, id: ConnId) {
        if self.gather_of(id).is_none() {
            self.unstall(id, Stalls::JOINT);
        }
    }

    /// Answers those who have waited long enough, who are about to be closed, or who do not listen any more.
    pub(crate) fn expire_gathers(&mut self) {
        let now = if self.is_draining() { NEVER } else { self.now.monotonic };
        let waiting = self.surveys.iter().filter_map(|(ticket, survey)| Some((*ticket, survey.patience.as_ref()?.0)));
        let (ended, lasting): (Vec<_>, Vec<_>) = waiting.partition(|(ticket, until)| *until <= now || !self.listens(ticket.conn));
        self.patience_next = lasting.iter().map(|(_, until)| *until).min().unwrap_or(NEVER);
        for (ticket, _) in ended {
            let survey = self.surveys.get_mut(&ticket).expect("it was seen a moment ago");
            let (_, reply) = survey.patience.take().expect("it was seen a moment ago");
            survey.then = None;
            if survey.waiting == 0 {
                self.surveys.remove(&ticket);
            }
            self.complete_reply(ticket, &reply);
            self.end_gather_stall(ticket.conn);
        }
    }

    /// Whether the connection is there, and its client has not closed its side.
    fn listens(&self, id: ConnId) -> bool {
        self.connections.get(id.index as usize).and_then(Option::as_deref).is_some_and(|conn| conn.id == id && !conn.ended)
    }

    /// Another core's answer, or this one's own.
    pub(crate) fn on_response(&mut self, ticket: ReplyHandle, finding: ShardResponse) {
        let survey = self.surveys.get_mut(&ticket).expect("a survey ends with its last finding");
        survey.findings.push(finding);
        survey.waiting -= 1;
        if survey.waiting > 0 {
            return;
        }
        let Gather { findings, then, .. } = self.surveys.remove(&ticket).expect("just seen");
        let Some(then) = then else { return };
        let Some(conn) = self.connection(ticket.conn) else { return self.send_unwatch(multi::watched_of(findings)) };
        let proto = conn.proto;
        let mut reply = Vec::new();
        if findings.iter().any(|finding| matches!(finding, ShardResponse::Busy)) {
            self.send_unwatch(multi::watched_of(findings));
            reply.extend_from_slice(BUSY);
        } else {
            then(self, ticket.conn, findings, &mut Reply::new(&mut reply, proto));
        }
        if reply.first() == Some(&b'-') {
            self.executor.metrics.count_error(&reply);
        }
        self.complete_reply(ticket, &reply);
        if !reply.is_empty() {
            self.end_gather_stall(ticket.conn);
        }
    }
}

/// The statistics of all cores, in their order.
fn stats_of(findings: Vec<ShardResponse>) -> Vec<CoreStats> {
    let mut cores: Vec<CoreStats> = findings
        .into_iter()
        .map(|finding| match finding {
            ShardResponse::Stats(stats) => *stats,
            _ => unreachable!("the question is for statistics"),
        })
        .collect();
    cores.sort_by_key(|stats| stats.core);
    cores
}

/// What all cores have counted, together.
fn merged_metrics(findings: Vec<ShardResponse>) -> Metrics {
    let mut metrics = Metrics::default();
    stats_of(findings).iter().for_each(|stats| metrics.merge(&stats.metrics));
    metrics
}

/// By database: the keys of all cores together.
fn merged_dbs(cores: &[CoreStats]) -> Vec<DbStats> {
    let mut dbs = vec![DbStats::default(); cores.first().map_or(0, |core| core.dbs.len())];
    for core in cores {
        dbs.iter_mut().zip(&core.dbs).for_each(|(all, one)| all.merge(one));
    }
    dbs
}

/// The sum of the cores' numbers.
fn sum_of(findings: &[ShardResponse]) -> u64 {
    findings.iter().map(|finding| if let ShardResponse::Count(count) = finding { *count } else { 0 }).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::command::Handler;

    #[test]
    fn every_command_of_the_engine_has_a_handler_and_no_other_has() {
        for command in COMMANDS_BY_NUMBER {
            let name = command.full_name;
            let own = matches!(command.handler, Handler::Engine);
            assert_eq!(serve_of::<netio::Uring>(name).is_some(), own, "{name}");
        }
    }
}
