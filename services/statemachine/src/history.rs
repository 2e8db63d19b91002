//! The log, instance histories and watches. All read the store's retained versions, so nothing is
//! queued for a slow reader.

use crate::claim;
use crate::json::{Object, Page};
use crate::layout::{
    Cause, INSTANCES, Instance, instance_key, instance_not_found, split_machine_key, text,
};
use crate::machines::checksum;
use crate::queries::{SCAN_BYTES_MAX, check_offset};
use crate::request::Request;
use store::limits::SCAN_KEYS_MAX;
use store::{Args, Context, Entry, KeyRange, Result, Revision, Store, Wake};

const DEFAULT_LIMIT: usize = 1000;
const FILTERS: [&str; 4] = ["MACHINE", "EVENT", "FROMSTATE", "TOSTATE"];

/// An offset and the version written there. The removal of a key has no version.
type Step<'a> = (Revision, Option<Entry<'a>>);

fn all_steps(store: &Store, from: Revision) -> Result<impl Iterator<Item = Step<'_>>> {
    check_offset(store, from, Revision::MAX)?;
    Ok(store.changes(from)?.map(|change| {
        (
            change.revision,
            store.get_at(change.key, change.revision).ok().flatten(),
        )
    }))
}

fn steps_of<'a>(
    store: &'a Store,
    key: &'a [u8],
    from: Revision,
) -> Result<impl Iterator<Item = Step<'a>>> {
    // Compaction has lost nothing if the oldest retained version is at or before `from`.
    if from > 0
        && store
            .versions(key, 0)
            .next()
            .is_none_or(|oldest| oldest.mod_revision > from)
    {
        check_offset(store, from, Revision::MAX)?;
    }
    Ok(store
        .versions(key, from)
        .map(|entry| (entry.mod_revision, Some(entry))))
}

/// Fills a page. If steps remain, also returns the offset of the first.
fn collect<'a>(
    steps: impl Iterator<Item = Step<'a>>,
    request: &Request<'_>,
    render: impl Fn(Entry<'_>) -> Result<Option<Object>>,
) -> Result<(Page, Option<Revision>)> {
    let mut page = Page::new(request.limit(DEFAULT_LIMIT)?);
    let mut bytes = 0;
    for (examined, (offset, entry)) in steps.enumerate() {
        if page.is_full() || examined >= SCAN_KEYS_MAX || bytes >= SCAN_BYTES_MAX {
            return Ok((page, Some(offset)));
        }
        let Some(entry) = entry else { continue };
        bytes += entry.value.len();
        if let Some(item) = render(entry)? {
            page.push(item);
        }
    }
    Ok((page, None))
}

/// Checks the offset at which a reader continues. Zero stands for the oldest retained one.
fn resumed_or_oldest(store: &Store, from: Revision) -> Result<Revision> {
    if from == 0 {
        Ok(store.compacted())
    } else {
        store.check_resume(from).map(|()| from)
    }
}

pub(crate) fn log(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(args, &[], &["FROM", "LIMIT", "STORE"])?;
    let from = resumed_or_oldest(ctx, request.number("FROM")?.unwrap_or(0))?;
    records(ctx, all_steps(ctx, from)?, &request)
}

pub(crate) fn history(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(args, &["ID"], &["FROM", "LIMIT"])?;
    let key = instance_key(request.text("ID"));
    ctx.versions(&key, 0)
        .next()
        .ok_or_else(|| instance_not_found(request.text("ID")))?;
    records(
        ctx,
        steps_of(ctx, &key, request.number("FROM")?.unwrap_or(0))?,
        &request,
    )
}

fn records<'a>(
    store: &Store,
    steps: impl Iterator<Item = Step<'a>>,
    request: &Request<'_>,
) -> Result<Object> {
    let (page, rest) = collect(steps, request, |entry| record(store, entry).map(Some))?;
    let next = rest.or((!page.is_empty()).then_some(store.revision() + 1));
    Ok(page
        .named("records")
        .with("next_offset", next)
        .with("has_more", rest.is_some()))
}

fn record(store: &Store, entry: Entry<'_>) -> Result<Object> {
    let offset = entry.mod_revision;
    let (time, body) = if let Some(id) = entry.key.strip_prefix(INSTANCES) {
        let instance = Instance::read(entry.value)?;
        (instance.updated_at, describe(text(id)?, &instance))
    } else {
        let (name, version) = split_machine_key(entry.key)?;
        let body = Object::new()
            .with("type", "put_machine")
            .with("machine", name)
            .with("version", version);
        let time = store
            .changes(offset)?
            .next()
            .map_or(0, |change| change.time_ms);
        (
            time,
            body.raw("definition", entry.value)
                .with("definition_hash", checksum(entry.value)),
        )
    };
    // The first change of a store has revision 2.
    Ok(Object::new()
        .with("offset", offset)
        .with("sequence", offset - 1)
        .with("time", time)
        .raw("entry", &body.0))
}

fn describe(id: &str, instance: &Instance<'_>) -> Object {
    let context = instance.context.as_bytes();
    let body = |kind| {
        identify(Object::new().with("type", kind), id, instance)
            .non_empty("idempotency_key", instance.idempotency_key)
    };
    match instance.cause {
        Cause::Create => body("create_instance")
            .with("initial_state", instance.state)
            .raw("initial_ctx", context),
        Cause::Event | Cause::Timeout => transition(body("apply_event"), instance)
            .raw("ctx", context)
            .non_empty("event_id", instance.event_id),
        Cause::Migrate => transition(body("migrate_instance"), instance)
            .raw("ctx", context)
            .with("from_version", instance.from_version),
        Cause::Delete => body("delete_instance"),
    }
}

fn identify(object: Object, id: &str, instance: &Instance<'_>) -> Object {
    object
        .with("instance_id", id)
        .with("machine", instance.machine)
        .with("version", instance.version)
}

fn transition(object: Object, instance: &Instance<'_>) -> Object {
    let object = object
        .non_empty("event", instance.event)
        .with("from_state", instance.from_state)
        .with("to_state", instance.state);
    object.raw("payload", instance.payload.as_bytes()).optional(
        "timeout",
        (instance.cause == Cause::Timeout).then_some(true),
    )
}

pub(crate) fn parse_watch<'a>(args: &mut Args<'a>) -> Result<Request<'a>> {
    Request::parse_with_lists(
        args,
        &[],
        &["ID", "FROM", "LIMIT", "NOCTX", "BLOCK", "STORE"],
        &FILTERS,
    )
}

pub(crate) fn watch(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = parse_watch(args)?;
    // A watch that was waiting during a claim ends with an empty page. Its offset is also the first
    // of the new store.
    if ctx.quiet_through().is_none() {
        claim::check(ctx)?;
    }
    let end = ctx.next_revision();
    let from = match ctx.quiet_through() {
        Some(quiet) => quiet + 1,
        None => request.number("FROM")?.unwrap_or(end),
    };
    let from = resumed_or_oldest(ctx, from)?;
    check_offset(ctx, from.max(end), end)?;
    let key = request.get("ID").map(instance_key);
    let (page, rest) = match &key {
        Some(key) => collect(steps_of(ctx, key, from)?, &request, |entry| {
            event(&request, entry)
        })?,
        None => collect(all_steps(ctx, from)?, &request, |entry| {
            event(&request, entry)
        })?,
    };
    if let Some(timeout_ms) = request
        .number("BLOCK")?
        .filter(|_| page.is_empty() && rest.is_none() && claim::claimed(ctx).is_none())
    {
        let keys = key.map_or_else(|| KeyRange::prefix(INSTANCES), |key| KeyRange::key(&key));
        ctx.wait(
            timeout_ms,
            if claim::is_possible(ctx) {
                Wake::AnyChange
            } else {
                Wake::Keys(vec![keys])
            },
        );
    }
    Ok(page
        .named("events")
        .with("next_offset", rest.unwrap_or(end)))
}

/// Renders a version if an event produced it and the watch's filters match.
fn event(request: &Request<'_>, entry: Entry<'_>) -> Result<Option<Object>> {
    let Some(id) = entry.key.strip_prefix(INSTANCES) else {
        return Ok(None);
    };
    let instance = Instance::read(entry.value)?;
    let mut filters = FILTERS.into_iter().zip([
        instance.machine,
        instance.event,
        instance.from_state,
        instance.state,
    ]);
    if instance.event.is_empty()
        || filters.any(|(filter, actual)| {
            request.has(filter) && request.all(filter).all(|value| value != actual)
        })
    {
        return Ok(None);
    }
    let event = identify(Object::new(), text(id)?, &instance)
        .with("wal_offset", entry.mod_revision)
        .with("time", instance.updated_at);
    let event = transition(event, &instance);
    Ok(Some(if request.has("NOCTX") {
        event
    } else {
        event.raw("ctx", instance.context.as_bytes())
    }))
}
