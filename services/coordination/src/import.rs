//! `KV.IMPORT` and `KV.INGEST`, with which `corewheel import` moves in from etcd.
//!
//! An import loads the source's keys at one revision, and then applies each later revision under
//! the same number. One row marks it. While that row exists, the store makes no revision of its
//! own: other writes are refused, and no lease expires.

use crate::deletion::PENDING;
use crate::kv::{self, parse_key, size};
use crate::lease;
use store::limits::SCAN_KEYS_MAX;
use store::{Args, Context, Entry, Error, KeyRange, Result, Revision, Store, Value, array, record};

const MARKER: &[u8] = b"m";
const SOURCE_BYTES_MAX: usize = 256;
/// Leaves room for the revisions that follow.
const REVISION_MAX: Revision = 1 << 62;

#[derive(rkyv::Archive, rkyv::Serialize)]
struct Import {
    /// Identifies the source, so that an import never continues from another.
    source: Vec<u8>,
    /// The last revision that was loaded without its changes.
    loaded: u64,
    /// The keys are exactly those of the source at the store's revision.
    is_whole: bool,
}

impl Import {
    fn of(store: &Store) -> Result<Import> {
        let row = store
            .row(MARKER)
            .ok_or_else(|| Error::syntax("no import is in progress"))?;
        let import = record::read::<Import>(row)?;
        Ok(Import {
            source: import.source.to_vec(),
            loaded: import.loaded.into(),
            is_whole: import.is_whole,
        })
    }

    fn save(&self, ctx: &mut Context<'_>) -> Result<()> {
        ctx.put_row(MARKER, &record::encode(self))
    }
}

pub(crate) fn is_running(store: &Store) -> bool {
    store.row(MARKER).is_some()
}

/// Runs the handler of a client's write, unless an import is in progress.
pub(crate) fn unless_running<'a>(
    ctx: &mut Context<'_>,
    args: &mut Args<'a>,
    handler: impl FnOnce(&mut Context<'_>, &mut Args<'a>) -> Result<Value>,
) -> Result<Value> {
    if is_running(ctx) {
        return Err(Error::new(
            "IMPORTING",
            "versioned keys are read-only until `corewheel import` finishes, or KV.IMPORT END or \
             ABORT",
        ));
    }
    handler(ctx, args)
}

/// `KV.IMPORT`. The reply is the revision, and whether the keys are those of the source at that
/// revision.
pub(crate) fn control(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let step = args
        .one_of(&["BEGIN", "LOADED", "END", "ABORT"])
        .ok_or_else(|| Error::syntax("expected BEGIN, LOADED, END or ABORT"))?;
    let source = if step == "BEGIN" {
        args.bytes("source")?
    } else {
        b""
    };
    args.finish()?;
    let import = if step == "BEGIN" {
        begin(ctx, source)?
    } else {
        Import::of(ctx)?
    };
    match step {
        "LOADED" => Import {
            is_whole: true,
            source: import.source.clone(),
            ..import
        }
        .save(ctx)?,
        "END" => end(ctx, &import)?,
        "ABORT" => ctx.destroy(),
        _ => {}
    }
    Ok(array![ctx.revision(), step == "LOADED" || import.is_whole])
}

fn begin(ctx: &mut Context<'_>, source: &[u8]) -> Result<Import> {
    if is_running(ctx) {
        let import = Import::of(ctx)?;
        let other = || {
            Error::syntax(format!(
                "an import from {} is in progress; discard it with --restart",
                import.source.escape_ascii()
            ))
        };
        return if import.source == source {
            Ok(import)
        } else {
            Err(other())
        };
    }
    if source.len() > SOURCE_BYTES_MAX {
        return Err(Error::too_large(format!(
            "the source's name exceeds {SOURCE_BYTES_MAX} bytes"
        )));
    }
    let keys = ctx.count(&KeyRange::ALL);
    let leases = lease::count(ctx);
    if keys + leases > 0 || ctx.row(PENDING).is_some() {
        return Err(Error::syntax(format!(
            "an import needs an empty namespace, but this one has {keys} versioned keys and \
             {leases} leases"
        )));
    }
    let import = Import {
        source: source.to_vec(),
        loaded: 0,
        is_whole: false,
    };
    import.save(ctx).map(|()| import)
}

fn end(ctx: &mut Context<'_>, import: &Import) -> Result<()> {
    if !import.is_whole {
        return Err(Error::syntax(
            "the copy is incomplete; run `corewheel import` again, or discard it with KV.IMPORT \
             ABORT",
        ));
    }
    // A watch may start at the oldest retained revision, so that must not be one whose changes are
    // unknown.
    if ctx.revision() == import.loaded {
        ctx.start_at(import.loaded + 1);
    } else if ctx.compacted() <= import.loaded {
        ctx.compact(import.loaded + 1)?;
    }
    ctx.delete_row(MARKER);
    lease::extend_all(ctx)
}

/// `KV.INGEST`. The reply is the revision or, for `LEASE`, whether the lease now exists.
pub(crate) fn ingest(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let kind = args
        .one_of(&["LOAD", "APPLY", "LEASE"])
        .ok_or_else(|| Error::syntax("expected LOAD, APPLY or LEASE"))?;
    let import = Import::of(ctx)?;
    if kind == "LEASE" {
        let id = args.integer("lease ID")?;
        let ttl_ms = if args.keyword("0") {
            None
        } else {
            Some(lease::parse_ttl(args)?)
        };
        return args
            .finish()
            .and_then(|()| lease::import(ctx, id, ttl_ms))
            .map(Value::from);
    }
    let revision = args.unsigned("revision")?;
    let current = ctx.revision();
    if kind == "LOAD" {
        if !(current..=REVISION_MAX).contains(&revision) {
            return Err(Error::syntax(format!(
                "cannot load revision {revision} into a namespace that has reached revision \
                 {current}"
            )));
        }
        ctx.start_at(revision);
        Import {
            loaded: revision,
            is_whole: false,
            ..import
        }
        .save(ctx)?;
        for_each_change(args, revision, |key, entry| load(ctx, key, entry))?;
    } else {
        if !import.is_whole || revision != current + 1 {
            return Err(Error::syntax(format!(
                "revision {revision} does not follow a complete revision {current}; is another \
                 import running?"
            )));
        }
        for_each_change(args, revision, |key, entry| apply(ctx, key, entry))?;
    }
    Ok(ctx.revision().into())
}

/// Parses `PUT key value create mod version lease` and `DEL key`.
fn for_each_change<'a>(
    args: &mut Args<'a>,
    revision: Revision,
    mut change: impl FnMut(&'a [u8], Option<Entry<'a>>) -> Result<()>,
) -> Result<()> {
    for _ in 0..SCAN_KEYS_MAX {
        match args.one_of(&["PUT", "DEL"]) {
            None => return args.finish(),
            Some("DEL") => change(parse_key(args)?, None)?,
            Some(_) => {
                let key = parse_key(args)?;
                let value = args.bytes("value")?;
                let create_revision = args.unsigned("create revision")?;
                let mod_revision = args.unsigned("mod revision")?;
                let version = args.unsigned("version")?;
                let tag = args.integer("lease ID")?;
                if ![1, create_revision, mod_revision, revision].is_sorted()
                    || !(1..=REVISION_MAX).contains(&version)
                {
                    return Err(Error::syntax(
                        "a key's revisions or version are out of range",
                    ));
                }
                change(
                    key,
                    Some(Entry {
                        key,
                        value,
                        create_revision,
                        mod_revision,
                        version,
                        tag,
                    }),
                )?;
            }
        }
    }
    if args.is_empty() {
        Ok(())
    } else {
        Err(Error::too_large(format!(
            "a request has at most {SCAN_KEYS_MAX} changes"
        )))
    }
}

fn load(ctx: &mut Context<'_>, key: &[u8], entry: Option<Entry<'_>>) -> Result<()> {
    lease::detach(ctx, key)?;
    let Some(entry) = entry else {
        ctx.unload(key);
        return Ok(());
    };
    ctx.load(entry)?;
    if entry.tag == 0 {
        Ok(())
    } else {
        lease::attach(ctx, entry.tag, key, size(entry))
    }
}

/// An ordinary write, which must have the result that it had in the source.
fn apply(ctx: &mut Context<'_>, key: &[u8], entry: Option<Entry<'_>>) -> Result<()> {
    let is_same = match entry {
        Some(entry) => {
            kv::put(ctx, key, entry.value, entry.tag).map(|()| ctx.get(key) == Some(entry))?
        }
        None => kv::delete(ctx, key)?,
    };
    if is_same {
        Ok(())
    } else {
        Err(Error::new(
            "DIVERGED",
            "a change does not follow from the imported keys",
        ))
    }
}
