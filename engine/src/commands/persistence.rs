//! Snapshot commands: `SAVE`, `BGSAVE`, `BGREWRITEAOF` and `LASTSAVE`.

use crate::commands::CommandContext;
use crate::net::connection::Stalls;
use base::request::{ReplyHandle, Request};
use netio::Kernel;
use shards::command::errors;
use wire::Reply;

/// The error when there is no data directory.
const NO_DIRECTORY: &str = "ERR cannot save without a data directory (start the server with --dir)";

/// `SAVE`: blocks only the calling client, until the snapshot is committed.
pub(super) fn save<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let Some(number) = begin(ctx, request, false, out) else {
        return;
    };
    let Some(conn) = ctx.connection() else { return };
    let handle = ReplyHandle {
        conn: conn.id,
        sequence: conn.reserve_reply(),
    };
    ctx.stall(Stalls::JOINT);
    ctx.wait_for_snapshot(handle, number);
}

/// `BGSAVE [SCHEDULE | CANCEL]`: replies immediately.
pub(super) fn bgsave<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    if args.len() == 2 && args.get(1).eq_ignore_ascii_case(b"cancel") {
        let mut reply = Reply::new(out, request.proto);
        return match ctx.shared().snapshots.withdraw() {
            true => reply.status("Background saving cancelled"),
            false => reply.error("ERR Background saving is currently not in progress or scheduled"),
        };
    }
    let scheduled = args.len() == 2 && args.get(1).eq_ignore_ascii_case(b"schedule");
    if args.len() > 2 || (args.len() == 2 && !scheduled) {
        return Reply::new(out, request.proto).error(errors::SYNTAX);
    }
    // As in Redis, only SCHEDULE queues the save behind a running AOF rewrite.
    if scheduled && ctx.shared().snapshots.want_next(false) {
        Reply::new(out, request.proto).status("Background saving scheduled");
    } else if begin(ctx, request, false, out).is_some() {
        Reply::new(out, request.proto).status("Background saving started");
    }
}

/// `BGREWRITEAOF`: takes a snapshot, which is how the WAL is truncated.
pub(super) fn bgrewriteaof<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    if ctx.shared().snapshots.want_next(true) {
        Reply::new(out, request.proto).status("Background append only file rewriting scheduled");
    } else if begin(ctx, request, true, out).is_some() {
        Reply::new(out, request.proto).status("Background append only file rewriting started");
    }
}

/// `LASTSAVE`: the time of the last snapshot or, as in Redis, the server's start time if there is
/// none.
pub(super) fn lastsave<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let saved_ms = ctx.last_save_ms();
    Reply::new(out, request.proto).integer((saved_ms / 1000) as i64);
}

/// Requests a snapshot and returns its number. Writes an error reply if one is in progress or there
/// is no data directory.
fn begin<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    rewrites: bool,
    out: &mut Vec<u8>,
) -> Option<u64> {
    if ctx.settings().is_witness() {
        let why = "ERR this node is a witness and holds no data: save and back up another member";
        Reply::new(out, request.proto).error(why);
        return None;
    }
    let number = ctx.shared().snapshots.want(rewrites);
    if number.is_none() {
        let busy = if rewrites {
            "ERR Background append only file rewriting already in progress"
        } else {
            "ERR Background save already in progress"
        };
        let why = if ctx.settings().dir.is_none() {
            NO_DIRECTORY
        } else {
            busy
        };
        Reply::new(out, request.proto).error(why);
    }
    number
}

impl<K: Kernel> CommandContext<'_, K> {
    /// The time of the last snapshot, or else of the server's start, in Unix milliseconds.
    pub(super) fn last_save_ms(&self) -> u64 {
        let saved_ms = self.shared().snapshots.progress().saved_ms;
        if saved_ms > 0 {
            saved_ms
        } else {
            self.shared().started_wall.0
        }
    }
}
