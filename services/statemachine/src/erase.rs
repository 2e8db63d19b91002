//! `NAMESPACE ERASE` for instances, by ID, and for machines, by name. The history of other
//! instances stays.

use crate::layout::{
    Cause, IDEMPOTENCY_KEYS, INSTANCES, Instance, MACHINES, copy_instance, index_key,
    split_machine_key, text,
};
use serde::Deserialize;
use store::{Context, Erasure, KeyRange, Result, Tally};

pub(crate) fn erase(ctx: &mut Context<'_>, erasure: &mut Erasure<'_>) -> Result<bool> {
    let instances = [INSTANCES, erasure.prefix()].concat();
    let machines = [MACHINES, erasure.prefix()].concat();
    match erasure.phase() {
        0 => erasure.scan_keys(ctx, &instances, erase_instance)?,
        1 => erasure.scan_keys(ctx, &machines, erase_machine)?,
        2 => erasure.scan_rows(ctx, IDEMPOTENCY_KEYS, erase_stored_reply)?,
        _ => erasure.forget_history(ctx, |ctx, key| {
            key.starts_with(&instances) || (key.starts_with(&machines) && ctx.get(key).is_none())
        }),
    }
    Ok(erasure.phase() > 3)
}

/// Deletes an instance or its tombstone, and leaves no tombstone.
fn erase_instance(ctx: &mut Context<'_>, erasure: &mut Erasure<'_>, key: &[u8]) -> Result<()> {
    let id = text(&key[INSTANCES.len()..])?;
    let (record, _) = copy_instance(ctx, id)?;
    let instance = Instance::read(&record)?;
    for (machine, state) in instance.index_entries() {
        ctx.delete_row(&index_key(machine, state, id));
    }
    ctx.clear_deadline(key);
    ctx.delete(key);
    ctx.end_revision();
    erasure.count(Tally::Instances, (!instance.is_deleted()).into());
    erasure.spend(0);
    Ok(())
}

/// Deletes a version of a machine, unless the machine still has instances with other IDs.
fn erase_machine(ctx: &mut Context<'_>, erasure: &mut Erasure<'_>, key: &[u8]) -> Result<()> {
    let (name, _) = split_machine_key(key)?;
    if ctx
        .rows(&KeyRange::prefix(&index_key(name, "", "")))
        .next()
        .is_some()
    {
        erasure.count(Tally::Left, 1);
        return Ok(());
    }
    ctx.delete(key);
    ctx.end_revision();
    // Asking for another type discards the compiled machines.
    ctx.cache::<()>();
    erasure.count(Tally::Machines, 1);
    erasure.spend(0);
    Ok(())
}

/// Deletes an idempotency key of an erased instance, because its stored reply holds the ID and the
/// context.
fn erase_stored_reply(ctx: &mut Context<'_>, erasure: &mut Erasure<'_>, row: &[u8]) -> Result<()> {
    #[derive(Deserialize)]
    struct Created {
        instance_id: String,
    }
    let is_erased = match row[IDEMPOTENCY_KEYS.len()..].split_first() {
        // The reply follows the request's fingerprint.
        Some((operation, _)) if *operation == Cause::Create as u8 => {
            let reply = ctx.row(row).and_then(|stored| {
                serde_json::from_slice::<Created>(stored.get(size_of::<u64>()..)?).ok()
            });
            reply.is_some_and(|reply| reply.instance_id.as_bytes().starts_with(erasure.prefix()))
        }
        other => other.is_some_and(|(_, id)| id.starts_with(erasure.prefix())),
    };
    if is_erased {
        ctx.delete_row(row);
        ctx.clear_deadline(row);
        erasure.spend(0);
    }
    Ok(())
}
