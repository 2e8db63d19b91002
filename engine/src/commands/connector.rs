//! The `CONNECTOR` command, through which mirrors report and operators watch all connectors.

use super::CommandContext;
use super::groups::json_reply;
use crate::connectors::Kind;
use crate::groups::forward::FORWARDED;
use base::request::Request;
use netio::Kernel;
use replication::GroupId;
use shards::command::{COMMANDS_BY_NUMBER, errors};
use shards::stores::{Access, KeyRange};
use wire::Reply;

const NAME_BYTES_MAX: usize = 50;
const REPORT_BYTES_MAX: usize = 16 << 10;

/// An error's text, with its code.
type Outcome<T = ()> = Result<T, String>;

pub(super) fn handle<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let outcome = match COMMANDS_BY_NUMBER[usize::from(request.command)].full_name {
        "connector|add" => add(ctx, request),
        "connector|drop" => remove(ctx, request),
        "connector|report" => report(ctx, request, out),
        _ => status(ctx, request, out),
    };
    outcome.unwrap_or_else(|error| Reply::new(out, request.proto).error(&error));
}

/// `CONNECTOR ADD mirror`
fn add<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request) -> Outcome {
    let name = authorized_name(ctx, request)?;
    if ctx.settings().origin.is_some() {
        return Err("READONLY a replica has no mirrors".into());
    }
    let shared = ctx.shared();
    let added = shared
        .catalog
        .change(|catalog| catalog.add_mirror(request.db, &name));
    added.map_err(|why| format!("ERR {why}"))?;
    super::changes::reply_when_defined(ctx);
    Ok(())
}

/// `CONNECTOR DROP mirror`
fn remove<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request) -> Outcome {
    let name = authorized_name(ctx, request)?;
    let catalog = &ctx.shared().catalog;
    if !catalog.change(|catalog| catalog.remove_mirror(request.db, &name)) {
        return Err(format!("ERR this namespace has no mirror {name}"));
    }
    super::changes::reply_when_defined(ctx);
    Ok(())
}

/// `CONNECTOR REPORT mirror json`
fn report<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) -> Outcome {
    let name = authorized_name(ctx, request)?;
    let text = request.args().get(3);
    if text.len() > REPORT_BYTES_MAX {
        return Err("ERR a report is limited to 16 KiB".into());
    }
    let report =
        serde_json::from_slice(text).map_err(|error| format!("ERR invalid report: {error}"))?;
    let catalog = ctx.shared().catalog.get();
    let is_known = catalog.mirrors().any(|known| known == (request.db, &name));
    if is_known {
        let id = (request.db, Kind::Mirror, name);
        let now_ms = ctx.now_ms();
        ctx.shared()
            .connector_reports
            .record(&catalog, id, report, now_ms);
    }
    Reply::new(out, request.proto).integer(is_known.into());
    Ok(())
}

/// `CONNECTOR STATUS [ALL]`
fn status<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) -> Outcome {
    let wants_all = match Vec::from_iter(request.args().iter_from(2))[..] {
        [] => false,
        [argument] if argument.eq_ignore_ascii_case(b"all") => true,
        _ => return Err(errors::SYNTAX.into()),
    };
    let origin = ctx.connection().and_then(|conn| conn.origin());
    let is_forwarded = origin.is_some_and(|origin| origin.starts_with(FORWARDED));
    if !receives_reports(ctx) && !is_forwarded {
        let group = ctx
            .shared()
            .groups
            .view()
            .map_or(GroupId::FIRST, |view| view.own);
        let client = ctx.client(request);
        let request = request.clone();
        ctx.reply_from_task(move |network, _| async move {
            let args: Vec<&[u8]> = request.args().iter_from(0).collect();
            client.run(&network, group, request.proto, &args).await
        });
        return Ok(());
    }
    let mut statuses = list(ctx);
    statuses.retain(|status| wants_all || status.db == request.db);
    out.extend(json_reply(&serde_json::json!(statuses)));
    Ok(())
}

/// Connectors talk only to leaders.
pub(super) fn receives_reports<K: Kernel>(ctx: &CommandContext<'_, K>) -> bool {
    let replica_set = &ctx.shared().replica_set;
    !replica_set.is_member() || replica_set.is_leading()
}

pub(super) fn list<K: Kernel>(ctx: &CommandContext<'_, K>) -> Vec<crate::connectors::Status> {
    let shared = ctx.shared();
    let view = shared.groups.view();
    let has_partitions = view.is_none_or(|view| view.map.partitions_of(view.own).next().is_some());
    let loads = has_partitions.then_some(&shared.loads);
    shared
        .connector_reports
        .list(&shared.catalog.get(), ctx.settings(), loads, ctx.now_ms())
}

/// The mirror's name, if the user may write the mirror's state keys.
fn authorized_name<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
) -> Outcome<String> {
    let name = request.args().get(2);
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name
            .iter()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    if !is_valid {
        return Err(format!(
            "ERR a mirror's name has up to {NAME_BYTES_MAX} lowercase letters, digits and \
             underscores"
        ));
    }
    let name = String::from_utf8_lossy(name).into_owned();
    let prefix = format!("corewheel:mirror:{name}:");
    let keys = KeyRange::prefix(prefix.as_bytes());
    let user = ctx.connection().and_then(|conn| conn.user.as_ref());
    let is_allowed = user.is_none_or(|user| {
        user.rights
            .allows_key_range(request.command, request.db, &keys, Access::ReadWrite)
    });
    if !is_allowed {
        return Err(format!(
            "NOPERM this command needs access to the keys {prefix}*"
        ));
    }
    Ok(name)
}
