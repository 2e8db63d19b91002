//! A namespace's settings, status, compaction and flushing.

use crate::json::Object;
use crate::layout::{
    IDEMPOTENCY_KEYS, Instance, MACHINES, SETTINGS, copy_instance, index_key, text,
};
use crate::limits::{DAY_MS, DURATION_MS, VERSIONS_MAX};
use crate::locate::ROOT;
use crate::request::{Request, bad_request};
use crate::{claim, instances};
use std::ops::RangeInclusive;
use store::layout::{STORES_MAX, position};
use store::limits::PAGE_BYTES;
use store::{Args, Context, Error, KeyRange, Result, Retention, Revision, Store};

/// The most items that one `SM.FLUSH` removes.
const FLUSH_ITEMS_MAX: usize = 1000;

pub(crate) struct Setting {
    name: &'static str,
    default: u64,
    range: RangeInclusive<u64>,
}

/// The lifetime of idempotency keys and tombstones.
pub(crate) const KEY_TTL: Setting = Setting {
    name: "KEYTTL",
    default: DAY_MS,
    range: DURATION_MS,
};
pub(crate) const MAX_VERSIONS: Setting = Setting {
    name: "MAXVERSIONS",
    default: VERSIONS_MAX,
    range: 1..=VERSIONS_MAX,
};
const ALLOW_FLUSH: Setting = Setting {
    name: "ALLOWFLUSH",
    default: 0,
    range: 0..=1,
};

impl Setting {
    fn row(&self) -> Vec<u8> {
        [SETTINGS, self.name.as_bytes()].concat()
    }

    pub(crate) fn get(&self, store: &Store) -> u64 {
        store
            .row(&self.row())
            .and_then(<[u8]>::first_chunk)
            .map_or(self.default, |bytes| u64::from_be_bytes(*bytes))
    }
}

pub(crate) fn configure(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(
        args,
        &[],
        &[
            "HISTORY",
            "HISTORYAGE",
            KEY_TTL.name,
            MAX_VERSIONS.name,
            ALLOW_FLUSH.name,
            "STORES",
            "STORE",
        ],
    )?;
    let mut rows = Vec::new();
    for setting in [KEY_TTL, MAX_VERSIONS, ALLOW_FLUSH] {
        let Some(value) = request.number::<u64>(setting.name)? else {
            continue;
        };
        if !setting.range.contains(&value) {
            return Err(bad_request(format!(
                "{} must be between {} and {}",
                setting.name,
                setting.range.start(),
                setting.range.end()
            )));
        }
        rows.push((setting.row(), value.to_be_bytes()));
    }
    let revisions = request
        .number("HISTORY")?
        .unwrap_or(ctx.retention().revisions);
    let age_ms = request
        .number("HISTORYAGE")?
        .unwrap_or(ctx.retention().age_ms);
    let wanted = request.number::<u64>("STORES")?;
    let (_, count) = position(ctx.name());
    if wanted.is_some_and(|wanted| !(1..=STORES_MAX.into()).contains(&wanted)) {
        return Err(bad_request(format!(
            "STORES must be between 1 and {STORES_MAX}"
        )));
    }
    if request.text("STORE") == ROOT {
        return claim::claim(ctx, wanted.unwrap_or(1) as u8);
    }
    claim::check(ctx)?;
    if wanted.is_some_and(|wanted| wanted != u64::from(count)) {
        return Err(Error::new(
            "CONFLICT",
            format!(
                "STORES is fixed at {count} since the namespace's first SM.CONFIG or SM.DEFINE"
            ),
        ));
    }
    rows.iter()
        .try_for_each(|(row, value)| ctx.put_row(row, value))?;
    ctx.set_retention(Retention { revisions, age_ms });
    Ok(settings(ctx))
}

fn settings(store: &Store) -> Object {
    Object::new()
        .with("history", store.retention().revisions)
        .with("history_age", store.retention().age_ms)
        .with("key_ttl", KEY_TTL.get(store))
        .with("max_versions", MAX_VERSIONS.get(store))
        .with("allow_flush", ALLOW_FLUSH.get(store) == 1)
}

pub(crate) fn status(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    Request::parse(args, &[], &["STORE"])?;
    Ok(Object::new()
        .with(
            "instances",
            ctx.rows(&KeyRange::prefix(&index_key("", "", ""))).len(),
        )
        .with("definitions", ctx.count(&KeyRange::prefix(MACHINES)))
        .with("records", ctx.changes(ctx.compacted())?.len())
        .with("oldest_offset", ctx.compacted())
        .with("next_offset", ctx.next_revision())
        .with("bytes", ctx.stats().bytes)
        .raw("config", &settings(ctx).0))
}

pub(crate) fn compact(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let offset: Revision = Request::parse(args, &["OFFSET"], &["STORE"])?
        .number("OFFSET")?
        .unwrap_or_default();
    if offset > ctx.compacted() {
        crate::queries::check_offset(ctx, offset, ctx.revision())?;
        ctx.compact(offset)?;
    }
    Ok(Object::new().with("oldest_offset", ctx.compacted()))
}

/// Removes a slice of the data. Definitions go last, so no instance is ever without one. Offsets
/// continue, so watches stay valid.
pub(crate) fn flush(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    Request::parse(args, &[], &["STORE"])?;
    if ALLOW_FLUSH.get(ctx) == 0 {
        return Err(bad_request(
            "flushing is disabled; enable it with SM.CONFIG ALLOWFLUSH 1",
        ));
    }
    let first_row = |store: &Store, prefix| {
        store
            .rows(&KeyRange::prefix(prefix))
            .next()
            .map(|(key, value)| (key.to_vec(), value.len()))
    };
    let index = index_key("", "", "");
    let mut instances = 0;
    let mut keys = 0;
    let mut machines = 0;
    let mut bytes = 0;
    let mut is_done = false;
    while !is_done && instances + keys + machines < FLUSH_ITEMS_MAX && bytes < PAGE_BYTES {
        let definition = ctx
            .range(&KeyRange::prefix(MACHINES))
            .next()
            .map(|entry| (entry.key.to_vec(), entry.value.len()));
        if let Some((row, _)) = first_row(ctx, &index) {
            let id = text(&row[index.len()..])?;
            let (record, _) = copy_instance(ctx, id)?;
            instances::remove(ctx, id, &Instance::read(&record)?, "")?;
            instances += 1;
            bytes += record.len();
        } else if let Some((row, size)) = first_row(ctx, IDEMPOTENCY_KEYS) {
            ctx.delete_row(&row);
            ctx.clear_deadline(&row);
            keys += 1;
            bytes += size;
        } else if let Some((key, size)) = definition {
            ctx.delete(&key);
            machines += 1;
            bytes += size;
        } else {
            is_done = true;
        }
        ctx.end_revision();
    }
    Ok(Object::new()
        .with("flushed", is_done)
        .with("instances_removed", instances)
        .with("machines_removed", machines))
}
