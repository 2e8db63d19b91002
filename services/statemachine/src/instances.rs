//! Changes to instances. Each goes through [`save`], which also maintains the indexes and the
//! deadline.

use crate::admin::KEY_TTL;
use crate::idempotency::once;
use crate::json::{self, Object};
use crate::layout::{Cause, INSTANCES, Instance, copy_instance, index_key, instance_key, text};
use crate::locate::store_of;
use crate::machines::Machine;
use crate::request::Request;
use store::layout::position;
use store::limits::Allocation;
use store::{Args, Context, Error, Result, Revision, record};

pub(crate) fn parse_create<'a>(args: &mut Args<'a>) -> Result<Request<'a>> {
    Request::parse(
        args,
        &["MACHINE"],
        &["ID", "VERSION", "CTX", "KEY", "STORE"],
    )
}

pub(crate) fn create(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = parse_create(args)?;
    let context = request.context()?;
    once(ctx, &request, Cause::Create, |ctx| {
        let id = request
            .get("ID")
            .map_or_else(|| generate_id(ctx), str::to_owned);
        if ctx.row(&index_key("", "", &id)).is_some() {
            return Err(already_exists(&id));
        }
        let machine = Machine::load(ctx, request.text("MACHINE"), request.number("VERSION")?)?;
        let new = first_version(&request, &machine, &context, ctx.now())?;
        let offset = save(ctx, &id, None, &new, machine.deadline(&new)?)?;
        Ok(Object::new()
            .with("instance_id", id)
            .with("state", new.state)
            .with("wal_offset", offset))
    })
}

/// Creates an instance in any state. Repeating an import changes nothing.
pub(crate) fn import(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(
        args,
        &["ID", "MACHINE", "VERSION", "STATE", "CTX"],
        &["CREATED", "UPDATED", "EVENTID", "REPLACE"],
    )?;
    let id = request.text("ID");
    let context = request.context()?;
    let machine = Machine::load(ctx, request.text("MACHINE"), request.number("VERSION")?)?;
    let new = first_version(&request, &machine, &context, ctx.now())?;
    let stored = copy_instance(ctx, id).ok();
    let old = stored
        .as_ref()
        .map(|(bytes, _)| Instance::read(bytes))
        .transpose()?
        .filter(|old| !old.is_deleted());
    let differs = old.is_none_or(|old| {
        (
            old.machine,
            old.version,
            old.state,
            old.context,
            old.event_id,
        ) != (
            new.machine,
            new.version,
            new.state,
            new.context,
            new.event_id,
        )
    });
    if differs {
        if old.is_some() && !request.has("REPLACE") {
            return Err(already_exists(id));
        }
        save(ctx, id, old.as_ref(), &new, machine.deadline(&new)?)?;
    }
    Ok(Object::new()
        .with("instance_id", id)
        .with("imported", differs))
}

fn first_version<'a>(
    request: &Request<'a>,
    machine: &'a Machine,
    context: &'a str,
    now: u64,
) -> Result<Instance<'a>> {
    let updated_at = request.number("UPDATED")?.unwrap_or(now).min(now);
    Ok(Instance {
        machine: request.text("MACHINE"),
        version: machine.version,
        state: request.get("STATE").unwrap_or(&machine.definition.initial),
        context,
        created_at: request.number("CREATED")?.unwrap_or(updated_at),
        updated_at,
        entered_at: updated_at,
        event_id: request.text("EVENTID"),
        idempotency_key: request.text("KEY"),
        ..Instance::default()
    })
}

fn already_exists(id: &str) -> Error {
    Error::new("INSTANCE_EXISTS", format!("instance already exists: {id}"))
}

/// An ID that belongs to this store.
fn generate_id(ctx: &Context<'_>) -> String {
    let (index, count) = position(ctx.name());
    (0..)
        .map(|attempt| uuid(ctx, attempt))
        .find(|id| store_of(id.as_bytes(), count) == index)
        .expect("the range is endless")
}

/// A UUID hashed from the store's contents and the time, since services have no random number
/// generator. It is unique but not secret.
fn uuid(ctx: &Context<'_>, attempt: u64) -> String {
    let hash = |half| {
        seahash::hash(
            [half, ctx.digest(), ctx.now(), ctx.next_revision()]
                .map(u64::to_be_bytes)
                .as_flattened(),
        )
    };
    let hex = format!("{:016x}{:016x}", hash(2 * attempt), hash(2 * attempt + 1));
    format!(
        "{}-{}-4{}-a{}-{}",
        &hex[..8],
        &hex[8..12],
        &hex[13..16],
        &hex[17..20],
        &hex[20..]
    )
}

pub(crate) fn apply(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(
        args,
        &["ID", "EVENT"],
        &["PAYLOAD", "EVENTID", "IFSTATE", "IFOFFSET", "KEY"],
    )?;
    let id = request.text("ID");
    let event = request.text("EVENT");
    let payload = &request.payload()?;
    once(ctx, &request, Cause::Event, |ctx| {
        let (bytes, offset) = copy_instance(ctx, id)?;
        let old = Instance::read(&bytes)?.live(id)?;
        check_expectations(&request, &old, offset)?;
        let machine = Machine::of(ctx, &old)?;
        let new = Instance {
            state: machine.target(&old, event, payload)?,
            context: &json::merge(old.context, payload)?,
            entered_at: ctx.now(),
            event,
            event_id: request.text("EVENTID"),
            payload,
            idempotency_key: request.text("KEY"),
            ..old.successor(Cause::Event, ctx.now())
        };
        let offset = save(ctx, id, Some(&old), &new, machine.deadline(&new)?)?;
        let reply = Object::new()
            .with("from_state", old.state)
            .with("to_state", new.state)
            .raw("ctx", new.context.as_bytes());
        Ok(reply
            .with("wal_offset", offset)
            .with("applied", true)
            .non_empty("event_id", new.event_id))
    })
}

pub(crate) fn migrate(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(
        args,
        &["ID", "VERSION"],
        &["STATE", "PAYLOAD", "IFSTATE", "IFOFFSET", "KEY"],
    )?;
    let id = request.text("ID");
    let payload = &request.payload()?;
    once(ctx, &request, Cause::Migrate, |ctx| {
        let (bytes, offset) = copy_instance(ctx, id)?;
        let old = Instance::read(&bytes)?.live(id)?;
        check_expectations(&request, &old, offset)?;
        let machine = Machine::load(ctx, old.machine, request.number("VERSION")?)?;
        let state = request.get("STATE").unwrap_or(old.state);
        let new = Instance {
            version: machine.version,
            state,
            context: &json::merge(old.context, payload)?,
            entered_at: if state == old.state {
                old.entered_at
            } else {
                ctx.now()
            },
            payload,
            idempotency_key: request.text("KEY"),
            ..old.successor(Cause::Migrate, ctx.now())
        };
        let offset = save(ctx, id, Some(&old), &new, machine.deadline(&new)?)?;
        let reply = Object::new()
            .with("instance_id", id)
            .with("from_version", old.version)
            .with("version", new.version);
        Ok(reply.with("state", state).with("wal_offset", offset))
    })
}

fn parse_delete<'a>(args: &mut Args<'a>) -> Result<Request<'a>> {
    Request::parse(args, &["ID"], &["IFSTATE", "IFOFFSET", "KEY"])
}

/// Every new idempotency key is stored, even if the instance is already deleted.
pub(crate) fn delete_allocation(args: &mut Args<'_>) -> Result<Allocation> {
    Ok(if parse_delete(args)?.has("KEY") {
        Allocation::Reserve
    } else {
        Allocation::None
    })
}

pub(crate) fn delete(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = parse_delete(args)?;
    let id = request.text("ID");
    once(ctx, &request, Cause::Delete, |ctx| {
        let (bytes, mut offset) = copy_instance(ctx, id)?;
        let old = Instance::read(&bytes)?;
        if !old.is_deleted() {
            check_expectations(&request, &old, offset)?;
            offset = remove(ctx, id, &old, request.text("KEY"))?;
        }
        Ok(Object::new()
            .with("instance_id", id)
            .with("deleted", true)
            .with("wal_offset", offset))
    })
}

/// Leaves a tombstone, which records the deletion in the history and lets a repeated delete
/// succeed.
pub(crate) fn remove(
    ctx: &mut Context<'_>,
    id: &str,
    old: &Instance<'_>,
    idempotency_key: &str,
) -> Result<Revision> {
    let tombstone = Instance {
        context: "",
        event_id: "",
        idempotency_key,
        ..old.successor(Cause::Delete, ctx.now())
    };
    save(
        ctx,
        id,
        Some(old),
        &tombstone,
        Some(ctx.now() + KEY_TTL.get(ctx)),
    )
}

/// Fires a timeout, or ends the retention of a finished instance or a tombstone.
/// The same transaction removes the deadline, so a new leader sees either both or neither.
pub(crate) fn on_deadline(ctx: &mut Context<'_>, id: &str) -> Result<()> {
    let (bytes, _) = copy_instance(ctx, id)?;
    let old = Instance::read(&bytes)?;
    if old.is_deleted() {
        ctx.delete(&instance_key(id));
        return Ok(());
    }
    let machine = Machine::of(ctx, &old)?;
    let Some(event) = &machine.state(old.state)?.timeout_event else {
        return remove(ctx, id, &old, "").map(drop);
    };
    let state = machine.target(&old, event, "null")?;
    let new = Instance {
        state,
        entered_at: ctx.now(),
        event,
        event_id: "",
        payload: "null",
        ..old.successor(Cause::Timeout, ctx.now())
    };
    save(ctx, id, Some(&old), &new, machine.deadline(&new)?).map(drop)
}

/// Whether a deadline fires an event. All others remove something.
pub(crate) fn is_timeout(ctx: &mut Context<'_>, key: &[u8]) -> Result<bool> {
    let Some(id) = key.strip_prefix(INSTANCES) else {
        return Ok(false);
    };
    let (bytes, _) = copy_instance(ctx, text(id)?)?;
    let instance = Instance::read(&bytes)?;
    Ok(!instance.is_deleted()
        && Machine::of(ctx, &instance)?
            .state(instance.state)?
            .timeout_event
            .is_some())
}

fn check_expectations(
    request: &Request<'_>,
    instance: &Instance<'_>,
    offset: Revision,
) -> Result<()> {
    if let Some(expected) = request
        .get("IFSTATE")
        .filter(|expected| *expected != instance.state)
    {
        return Err(Error::new(
            "CONFLICT",
            format!(
                "state conflict: expected '{expected}', actual '{}'",
                instance.state
            ),
        ));
    }
    if let Some(expected) = request
        .number::<Revision>("IFOFFSET")?
        .filter(|expected| *expected != offset)
    {
        return Err(Error::new(
            "CONFLICT",
            format!("offset conflict: expected {expected}, actual {offset}"),
        ));
    }
    Ok(())
}

/// Writes the next version of an instance and returns its offset.
fn save(
    ctx: &mut Context<'_>,
    id: &str,
    old: Option<&Instance<'_>>,
    new: &Instance<'_>,
    deadline: Option<u64>,
) -> Result<Revision> {
    let key = instance_key(id);
    ctx.put(&key, &record::encode(new), 0)?;
    let before = old.map(Instance::index_entries).unwrap_or_default();
    let after = new.index_entries();
    for (machine, state) in before.iter().filter(|entry| !after.contains(entry)) {
        ctx.delete_row(&index_key(machine, state, id));
    }
    for (machine, state) in after.iter().filter(|entry| !before.contains(entry)) {
        ctx.put_row(&index_key(machine, state, id), &[])?;
    }
    match deadline {
        Some(at_ms) => ctx.set_deadline(&key, at_ms)?,
        None => _ = ctx.clear_deadline(&key),
    }
    Ok(ctx.revision())
}
