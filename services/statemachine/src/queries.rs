//! Reads of instances. Totals and skipped rows come from the index's counts, so a page's cost
//! depends only on its length.

use crate::json::{Object, Page};
use crate::layout::{Instance, corrupt, index_key, instance_key, instance_not_found, text};
use crate::machines::{self, Machine};
use crate::request::{Request, bad_request};
use std::collections::BTreeMap;
use store::limits::{PAGE_BYTES, SCAN_KEYS_MAX};
use store::{Args, Context, Error, KeyRange, Result, Revision, Store};

/// The total size of the records that one call may examine.
pub(crate) const SCAN_BYTES_MAX: usize = 16 * PAGE_BYTES;

/// Fails unless `offset` lies between the start of the history and `newest`.
pub(crate) fn check_offset(store: &Store, offset: Revision, newest: Revision) -> Result<()> {
    if offset > newest {
        return Err(bad_request(format!(
            "offset {offset} is in the future; the latest is {}",
            store.revision()
        )));
    }
    if offset < store.compacted() {
        return Err(Error::new(
            "COMPACTED",
            format!(
                "the history before offset {} has been compacted",
                store.compacted()
            ),
        ));
    }
    Ok(())
}

pub(crate) fn get(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(args, &["ID"], &["OFFSET", "TIME"])?;
    let id = request.text("ID");
    let key = instance_key(request.text("ID"));
    let at = match (request.number("OFFSET")?, request.number("TIME")?) {
        (Some(_), Some(_)) => return Err(bad_request("give either an offset or a time")),
        (Some(offset), None) => offset,
        (None, time) => time.map_or(ctx.revision(), |time| ctx.revision_at(time)),
    };
    // An instance's oldest retained version may predate the history, and is still readable by its
    // offset.
    let oldest = request
        .get("OFFSET")
        .and_then(|_| ctx.versions(&key, 0).next())
        .filter(|oldest| oldest.mod_revision <= at);
    let at = if oldest.is_some() {
        at.max(ctx.compacted())
    } else {
        at
    };
    check_offset(ctx, at, ctx.revision())?;
    let entry = ctx
        .get_at(&key, at)?
        .ok_or_else(|| instance_not_found(id))?;
    let instance = Instance::read(entry.value)?.live(id)?;
    let reply = summary(id, &instance, entry.mod_revision).raw("ctx", instance.context.as_bytes());
    let reply = reply.non_empty("last_event_id", instance.event_id);
    let Some(deadline) = ctx.deadline(&key).filter(|_| at == ctx.revision()) else {
        return Ok(reply);
    };
    let machine = instance.machine.to_owned();
    let version = instance.version;
    let state = instance.state.to_owned();
    let is_timeout = Machine::load(ctx, &machine, Some(version))?
        .state(&state)?
        .timeout_event
        .is_some();
    Ok(reply.with(
        if is_timeout {
            "timeout_at"
        } else {
            "expires_at"
        },
        deadline,
    ))
}

fn summary(id: &str, instance: &Instance<'_>, offset: Revision) -> Object {
    let identity = Object::new()
        .with("id", id)
        .with("machine", instance.machine)
        .with("version", instance.version);
    let times = identity
        .with("state", instance.state)
        .with("created_at", instance.created_at)
        .with("updated_at", instance.updated_at);
    times.with("last_wal_offset", offset)
}

pub(crate) fn list(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(
        args,
        &[],
        &["MACHINE", "STATE", "AFTER", "SKIP", "LIMIT", "STORE"],
    )?;
    let key = |id| index_key(request.text("MACHINE"), request.text("STATE"), id);
    let prefix = key("");
    let skipped = request.number("SKIP")?.unwrap_or(0);
    let range = KeyRange::prefix(&prefix);
    let total = ctx.rows(&range).len();
    let mut rows = ctx
        .rows(&range.after(&key(request.text("AFTER"))))
        .skip(total.min(skipped))
        .peekable();
    let mut page = Page::new(request.limit(100)?);
    let mut bytes = 0;
    while let Some((row, _)) = rows.next_if(|_| !page.is_full() && bytes < SCAN_BYTES_MAX) {
        let id = text(&row[prefix.len()..])?;
        let entry = ctx.get(&instance_key(id)).ok_or_else(corrupt)?;
        bytes += entry.value.len();
        page.push(summary(
            id,
            &Instance::read(entry.value)?,
            entry.mod_revision,
        ));
    }
    Ok(page
        .named("instances")
        .with("total", total)
        .with("has_more", rows.peek().is_some()))
}

pub(crate) fn counts(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let machine = Request::parse(args, &["MACHINE"], &["STORE"])?.text("MACHINE");
    machines::find(ctx, machine, None)?;
    let count = |state| {
        ctx.rows(&KeyRange::prefix(&index_key(machine, state, "")))
            .len()
    };
    let mut prefix = index_key(machine, "", "");
    prefix.pop();
    // The machine's rows are grouped by state, starting with the empty one. Visit the first row of
    // each group.
    let mut rows = ctx.rows(&KeyRange::prefix(&prefix));
    let mut states = BTreeMap::new();
    let mut skipped = count("");
    while let Some((row, _)) = rows.nth(skipped).filter(|_| states.len() < SCAN_KEYS_MAX) {
        let (state, _) = text(&row[prefix.len()..])?
            .split_once('\0')
            .ok_or_else(corrupt)?;
        skipped = *states.entry(state).or_insert(count(state)) - 1;
    }
    Ok(Object::new()
        .with("total", count(""))
        .with("states", states))
}
