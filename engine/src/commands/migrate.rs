//! Parses `MIGRATE`. It runs in [`crate::migration`].

use crate::commands::CommandContext;
use crate::migration::{Plan, Target, in_db};
use base::request::Request;
use config::tls::TlsSettings;
use netio::Kernel;
use persistence::records::read_through;
use shards::command::{COMMANDS_BY_NUMBER, errors, keys_of};
use shards::number;
use std::time::Duration;
use wire::{Args, Reply};
use zeroize::Zeroizing;

/// The default timeout of each step.
const TIMEOUT_MS: u64 = 1000;

const READS_THROUGH: &str = "ERR MIGRATE cannot move keys under a read-through prefix, because it \
    would skip the evicted ones; use DUMP and RESTORE";

/// `MIGRATE host port key | "" destination-db timeout [COPY] [REPLACE] [STRIP] [AUTH password |
/// AUTH2 username password] [KEYS key [key ...]]`
pub(super) fn migrate<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    match plan_of(args, &ctx.settings().tls) {
        Ok(plan) => {
            let keys = || {
                keys_of(COMMANDS_BY_NUMBER[usize::from(request.command)], args)
                    .map(|index| args.get(index))
            };
            let catalog = ctx.shared().catalog.get();
            let may_skip_rows = read_through::sinks(catalog.changes()).any(|(db, sink)| {
                db == request.db && keys().any(|key| key.starts_with(&sink.prefix))
            });
            if may_skip_rows {
                return reply.error(READS_THROUGH);
            }
            ctx.migrate(plan, in_db(request.db, keys()), &mut reply);
        }
        Err(why) => reply.error(why),
    }
}

fn plan_of(args: Args<'_>, tls: &TlsSettings) -> Result<Plan, &'static str> {
    let mut copies = false;
    let mut replaces = false;
    let mut strips = false;
    let mut login = Vec::new();
    let mut index = 6;
    while index < args.len() {
        let is = |argument: &str| args.get(index).eq_ignore_ascii_case(argument.as_bytes());
        let arguments = match () {
            () if is("COPY") => {
                copies = true;
                0
            }
            () if is("REPLACE") => {
                replaces = true;
                0
            }
            () if is("STRIP") => {
                strips = true;
                0
            }
            () if is("AUTH") => 1,
            () if is("AUTH2") => 2,
            () if is("KEYS") && !args.get(3).is_empty() => {
                return Err(
                    "ERR When using MIGRATE KEYS option, the key argument must be set to the empty \
                     string",
                );
            }
            () if is("KEYS") => break,
            () => return Err(errors::SYNTAX),
        };
        if index + arguments >= args.len() {
            return Err(errors::SYNTAX);
        }
        if arguments > 0 {
            login = (index + 1..=index + arguments)
                .map(|argument| Zeroizing::new(args.get(argument).to_vec()))
                .collect();
        }
        index += 1 + arguments;
    }
    let timeout = number::parse_i64(args.get(5)).ok_or(errors::NOT_INTEGER)?;
    let db = number::parse_i64(args.get(4)).ok_or(errors::NOT_INTEGER)?;
    let timeout_ms = u64::try_from(timeout)
        .ok()
        .filter(|ms| *ms > 0)
        .unwrap_or(TIMEOUT_MS);
    let port = number::parse_u64(args.get(2)).and_then(|port| u16::try_from(port).ok());
    let target = Target {
        host: String::from_utf8_lossy(args.get(1)).into_owned(),
        // An invalid port becomes 0, so the client gets a connection error.
        port: port.unwrap_or(0),
        db: u64::try_from(db)
            .map_err(|_| "ERR Target instance replied with error: ERR DB index is out of range")?,
        timeout: Duration::from_millis(timeout_ms),
        tls: tls.outgoing(tls.cluster)?,
        login,
        strips_items: strips,
    };
    Ok(Plan::new(target, copies, replaces))
}
