//! Which of a namespace's stores runs a request. The hash of an ID is part of the disk format.

use crate::batch;
use crate::request::{FLAGS, bad_request};
use store::layout::{Layout, Target};
use store::{Args, Error, Result};

/// The `STORE` with which the coordinator [claims](crate::claim) stores.
pub(crate) const ROOT: &str = "root";

/// The store of an instance: the low byte of its ID's Redis Cluster slot, modulo the number of
/// stores.
pub(crate) fn store_of(id: &[u8], count: u8) -> u8 {
    let tagged = id
        .splitn(2, |byte| *byte == b'{')
        .nth(1)
        .unwrap_or_default();
    let tag = tagged
        .iter()
        .position(|byte| *byte == b'}')
        .filter(|end| *end > 0)
        .map(|end| &tagged[..end]);
    let crc16 = tag.unwrap_or(id).iter().fold(0_u16, |crc, byte| {
        let high = (crc >> 8) ^ u16::from(*byte);
        let high = high ^ (high >> 4);
        (crc << 8) ^ (high << 12) ^ (high << 5) ^ high
    });
    crc16 as u8 % count
}

pub(crate) fn locate(command: &str, args: &[&[u8]], layout: Layout) -> Result<Target> {
    let operation = command.trim_start_matches("sm.");
    let is_spread = layout.count > 1;
    if let Some(id) = instance_of(operation, args) {
        return Ok(Target::Store(if is_spread {
            store_of(id, layout.count)
        } else {
            0
        }));
    }
    let positional = match operation {
        "batch" if is_spread => return locate_batch(args, layout.count),
        "batch" | "graph" | "machine" | "validate" => return Ok(Target::Store(0)),
        "define" => 3,
        "compact" | "counts" | "create" => 1,
        _ => 0,
    };
    let sets_count = operation == "config" && option(args, 0, "STORES").is_some();
    if sets_count && !layout.can_claim {
        return Err(Error::new(
            "BAD_REQUEST",
            "STORES needs a server that runs the coordinator of state machines",
        ));
    }
    let claims = sets_count
        || (layout.can_claim
            && layout.claims_by_default
            && matches!(operation, "config" | "define"));
    match option(args, positional, "STORE") {
        Some(store) if claims && store == ROOT.as_bytes() => Ok(Target::Root),
        Some(store) => {
            let last = layout.count.saturating_sub(1);
            let index = str::from_utf8(store)
                .ok()
                .and_then(|text| text.parse().ok())
                .filter(|index| *index <= last);
            index
                .map(Target::Store)
                .ok_or_else(|| bad_request(format!("STORE must be between 0 and {last}")))
        }
        None if is_spread || (claims && layout.count == 0) => Ok(Target::Coordinator),
        None => Ok(Target::Store(0)),
    }
}

/// The ID that selects the store. A create without one goes by its idempotency key, so that a
/// repeat finds the first reply.
fn instance_of<'a>(operation: &str, args: &[&'a [u8]]) -> Option<&'a [u8]> {
    match operation {
        "apply" | "delete" | "get" | "history" | "import" | "migrate" => args.first().copied(),
        "create" => option(args, 1, "ID").or_else(|| option(args, 1, "KEY")),
        "watch" => option(args, 0, "ID"),
        _ => None,
    }
}

/// Finds an option's value without validating the request, which its handler does.
fn option<'a>(args: &[&'a [u8]], positional: usize, name: &str) -> Option<&'a [u8]> {
    let mut rest = args.iter().skip(positional).copied();
    loop {
        let keyword = rest.find(|arg| {
            !FLAGS
                .iter()
                .any(|flag| arg.eq_ignore_ascii_case(flag.as_bytes()))
        })?;
        let value = rest.next()?;
        if keyword.eq_ignore_ascii_case(name.as_bytes()) {
            return Some(value);
        }
    }
}

fn locate_batch(args: &[&[u8]], count: u8) -> Result<Target> {
    let mut chosen = None;
    for batch::Operation { name, args, .. } in
        batch::parse(&mut Args::new(args)).map_err(|error| bad_request(error.message))?
    {
        if matches!(name, "define" | "list" | "machines") {
            return Err(bad_request(format!(
                "'{name}' is not allowed in an atomic batch, because the namespace has {count} \
                 stores"
            )));
        }
        if instance_of(name, &args)
            .map(|id| store_of(id, count))
            .is_some_and(|store| *chosen.get_or_insert(store) != store)
        {
            return Err(bad_request(
                "an atomic batch must stay within one store; give its instance IDs the same {tag}",
            ));
        }
    }
    Ok(Target::Store(chosen.unwrap_or(0)))
}
