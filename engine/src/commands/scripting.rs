//! `EVAL`, `EVALSHA` and `SCRIPT`. Scripts run in [`crate::exec::script`].

use crate::commands::CommandContext;
use crate::exec::admission::{Admission, Source};
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse, Killed};
use crate::net::connection::Modes;
use crate::txn::multi::Transaction;
use crate::txn::multi::session::RunningExec;
use crate::txn::shard_transfer::{BUSY, BUSY_WITH_FUNCTION};
use base::request::Request;
use netio::Kernel;
use shards::Slot;
use shards::command::{COMMANDS_BY_NUMBER, keys_of};
use wire::{Redirect, Reply};

/// `EVAL script numkeys [key ...] [arg ...]`, `EVALSHA`, `FCALL` and their read-only variants.
pub(super) fn eval<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
    let flags = match ctx.check_script(request) {
        Ok(flags) => flags,
        Err(error) => return reply.error(&error),
    };
    if let Admission::Reject(error) = ctx.admit(Source::ScriptStart(flags), request) {
        return reply.raw(&error);
    }
    let node = ctx.sees_cluster().then_some(ctx.core_id());
    if node.is_some() {
        let slots: Vec<Slot> = keys_of(command, args)
            .map(|index| Slot::of(args.get(index)))
            .collect();
        if slots.iter().any(|slot| *slot != slots[0]) {
            return reply.error("CROSSSLOT Keys in request don't hash to the same slot");
        }
        if let Some(slot) = slots
            .first()
            .filter(|slot| ctx.slot_map().core_of(**slot) != ctx.core_id())
        {
            let (host, port) = ctx.node_address(ctx.slot_map().core_of(*slot));
            return reply.error(&Redirect::moved(*slot, &host, port).to_string());
        }
    }
    let transaction = Transaction {
        caller: ctx.caller(),
        requests: [request.clone()].into(),
        node,
        ..Transaction::default()
    };
    ctx.begin_transaction(RunningExec::standalone(transaction), out);
}

/// `SCRIPT LOAD script`
pub(super) fn load<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    match ctx.load_script(request.args().get(2)) {
        Ok(digest) => reply.bulk(&digest),
        Err(why) => reply.error(&why),
    }
}

/// `SCRIPT EXISTS sha1 [sha1 ...]`
pub(super) fn exists<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    reply.array(args.len() - 2);
    args.iter_from(2)
        .for_each(|digest| reply.integer(ctx.shared().scripts.get(digest).is_some().into()));
}

/// `SCRIPT SHOW sha1`
pub(super) fn show<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    match ctx.shared().scripts.get(request.args().get(2)) {
        Some(text) => reply.bulk(&text),
        None => reply.error("NOSCRIPT No matching script."),
    }
}

/// `SCRIPT FLUSH [ASYNC | SYNC]`
pub(super) fn flush<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let is_known = |argument: &[u8]| {
        argument.eq_ignore_ascii_case(b"async") || argument.eq_ignore_ascii_case(b"sync")
    };
    if args.len() > 3 || args.iter_from(2).any(|argument| !is_known(argument)) {
        return reply.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
    }
    ctx.shared().scripts.flush();
    reply.ok();
}

/// `SCRIPT DEBUG YES | SYNC | NO`
pub(super) fn debug<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    match request.args().get(2).to_ascii_lowercase().as_slice() {
        b"no" => reply.ok(),
        b"yes" | b"sync" => {
            // `redis-cli --ldb` ignores the error and sends its script, which would then write.
            if let Some(conn) = ctx.connection() {
                conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
            }
            reply.error("ERR the script debugger is not supported; closing the connection");
        }
        _ => reply.error("ERR Use SCRIPT DEBUG YES/SYNC/NO"),
    }
}

/// `SCRIPT KILL`
pub(super) fn kill<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    ctx.kill_running_script(false);
}

/// Builds the reply to `SCRIPT KILL` or `FUNCTION KILL` from the cores' results.
fn kill_reply(responses: &[CoreResponse], functions: bool, reply: &mut Reply<'_>) {
    let any_result = |wanted: Killed| {
        responses
            .iter()
            .any(|each| matches!(each, CoreResponse::ScriptKilled(killed) if *killed == wanted))
    };
    match () {
        () if any_result(Killed::Yes) => reply.ok(),
        () if any_result(Killed::HasWritten) => reply.error(
            "UNKILLABLE Sorry the script already executed write commands against the dataset. You \
             can either wait the script termination or kill the server in a hard way using the \
             SHUTDOWN NOSAVE command.",
        ),
        () if any_result(Killed::Other) => {
            reply.raw(if functions { BUSY } else { BUSY_WITH_FUNCTION })
        }
        () => reply.error("NOTBUSY No scripts in execution right now."),
    }
}

impl<K: Kernel> CommandContext<'_, K> {
    /// Kills the long-running script or function on any core, and replies with the result.
    pub(super) fn kill_running_script(&mut self, functions: bool) {
        self.scatter(
            CoreQuery::KillScript { functions },
            Box::new(move |_, responses, reply| kill_reply(&responses, functions, reply)),
        );
    }
}
