//! `KV.GET`, `KV.PUT` and `KV.DEL`, and the writes that keep the lease index current.

use crate::budget::{Budget, too_large};
use crate::deletion::{self, View};
use crate::lease;
use crate::range::{parse_limit, parse_range};
use store::{
    Access, Accesses, Args, Context, Entry, Error, KeyRange, Result, Revision, Value, array,
};

/// An operation that runs alone or inside `KV.TXN`.
pub(crate) trait Operation<'a>: Sized {
    /// Stops at the first argument that is not one of its options.
    fn parse(args: &mut Args<'a>) -> Result<Self>;
    fn access(&self) -> (KeyRange, Access);
    fn run(&self, ctx: &mut Context<'_>, budget: &mut Budget) -> Result<Value>;

    /// Runs after the operation if it is the whole request.
    fn finish(&self, _: &mut Context<'_>) -> Result<()> {
        Ok(())
    }

    fn handle(ctx: &mut Context<'_>, args: &mut Args<'a>) -> Result<Value> {
        let operation = Self::parse(args)?;
        args.finish()?;
        let reply = operation.run(ctx, &mut Budget::default())?;
        operation.finish(ctx).map(|()| reply)
    }

    fn find_keys(args: &mut Args<'a>, accesses: &mut Accesses) -> Result<()> {
        Self::parse(args).map(|operation| accesses.push(operation.access()))
    }
}

pub(crate) struct Get<'a> {
    key: &'a [u8],
    revision: Revision,
}

impl<'a> Operation<'a> for Get<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Get<'a>> {
        Ok(Get {
            key: parse_key(args)?,
            revision: if args.keyword("REV") {
                args.unsigned("revision")?
            } else {
                0
            },
        })
    }

    fn access(&self) -> (KeyRange, Access) {
        (KeyRange::key(self.key), Access::Read)
    }

    fn run(&self, ctx: &mut Context<'_>, budget: &mut Budget) -> Result<Value> {
        let revision = read_revision(ctx, self.revision)?;
        let view = View::of(ctx)?.at(revision);
        let entry = ctx
            .get_at(self.key, revision)?
            .filter(|_| !view.hides(self.key));
        budget.spend(0, entry.map_or(0, size))?;
        Ok(entry.map(reply).into())
    }
}

#[derive(Default)]
pub(crate) struct Put<'a> {
    pub(crate) key: &'a [u8],
    value: &'a [u8],
    lease: i64,
    returns_previous: bool,
    keeps_value: bool,
    keeps_lease: bool,
}

impl<'a> Operation<'a> for Put<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Put<'a>> {
        let mut put = Put {
            key: parse_key(args)?,
            value: args.bytes("value")?,
            ..Put::default()
        };
        loop {
            match args.one_of(&["LEASE", "PREV", "KEEPVALUE", "KEEPLEASE"]) {
                Some("LEASE") => put.lease = args.integer("lease ID")?,
                Some("PREV") => put.returns_previous = true,
                Some("KEEPVALUE") => put.keeps_value = true,
                Some("KEEPLEASE") => put.keeps_lease = true,
                _ => break,
            }
        }
        if put.keeps_value && !put.value.is_empty() {
            return Err(Error::new(
                "VALUEPROVIDED",
                "KEEPVALUE needs an empty value",
            ));
        }
        if put.keeps_lease && put.lease != 0 {
            return Err(Error::new(
                "LEASEPROVIDED",
                "KEEPLEASE and LEASE exclude each other",
            ));
        }
        Ok(put)
    }

    fn access(&self) -> (KeyRange, Access) {
        (KeyRange::key(self.key), write_access(self.returns_previous))
    }

    fn run(&self, ctx: &mut Context<'_>, budget: &mut Budget) -> Result<Value> {
        if self.lease != 0 {
            lease::check_usable(ctx, self.lease, budget)?;
        }
        budget.check_write(|| KeyRange::key(self.key))?;
        let old = View::of(ctx)?.get(self.key);
        if old.is_none() && (self.keeps_value || self.keeps_lease) {
            return Err(Error::new("NOKEY", "the key does not exist"));
        }
        budget.spend(0, old.map_or(0, size))?;
        let previous = old.filter(|_| self.returns_previous).map(reply);
        let kept = old
            .filter(|_| self.keeps_value)
            .map(|old| old.value.to_vec());
        let lease = old
            .filter(|_| self.keeps_lease)
            .map_or(self.lease, |old| old.tag);
        put(ctx, self.key, kept.as_deref().unwrap_or(self.value), lease)?;
        Ok(array![ctx.revision(), previous])
    }
}

pub(crate) struct Delete {
    pub(crate) range: KeyRange,
    returns_previous: bool,
    /// The client reads the previous entries of a large delete itself.
    is_paged: bool,
    limit: usize,
}

impl Operation<'_> for Delete {
    fn parse(args: &mut Args<'_>) -> Result<Delete> {
        let mut delete = Delete {
            range: parse_range(args)?,
            returns_previous: false,
            is_paged: false,
            limit: usize::MAX,
        };
        loop {
            match args.one_of(&["PREV", "PAGED", "LIMIT"]) {
                Some("PREV") => delete.returns_previous = true,
                Some("PAGED") => delete.is_paged = true,
                Some("LIMIT") => delete.limit = parse_limit(args, usize::MAX)?,
                _ => return Ok(delete),
            }
        }
    }

    fn access(&self) -> (KeyRange, Access) {
        (self.range.clone(), write_access(self.returns_previous))
    }

    fn run(&self, ctx: &mut Context<'_>, budget: &mut Budget) -> Result<Value> {
        budget.check_write(|| self.range.clone())?;
        let view = View::of(ctx)?;
        let count = view.count(&self.range);
        let entries = || view.range(&self.range).take(self.limit);
        let deleted = count.min(self.limit);
        let keys = if deleted > 1 { deleted } else { 0 };
        let bytes = if budget.allows(keys, 0) {
            entries().map(size).sum()
        } else {
            0
        };
        if deleted > 1 && !budget.allows(keys, bytes) {
            if deleted < count {
                return Err(too_large("lower or omit the LIMIT"));
            }
            if self.returns_previous && !self.is_paged {
                return Err(too_large(
                    "omit PREV, or add PAGED and read the range at the revision before the delete",
                ));
            }
            deletion::defer(ctx, &self.range)?;
            return Ok(array![ctx.revision(), deleted, array![]]);
        }
        budget.spend(keys, bytes)?;
        let previous: Vec<Value> = if self.returns_previous {
            entries().map(reply).collect()
        } else {
            Vec::new()
        };
        for key in entries()
            .map(|entry| entry.key.to_vec())
            .collect::<Vec<_>>()
        {
            lease::detach(ctx, &key)?;
            ctx.delete(&key);
        }
        Ok(array![ctx.revision(), deleted, previous])
    }

    fn finish(&self, ctx: &mut Context<'_>) -> Result<()> {
        deletion::begin(ctx)
    }
}

/// Writes a key and attaches it to `lease`, or to none if that is zero.
pub(crate) fn put(ctx: &mut Context<'_>, key: &[u8], value: &[u8], lease: i64) -> Result<()> {
    View::of(ctx)?.check_writable(key)?;
    lease::detach(ctx, key)?;
    ctx.put(key, value, lease)?;
    if lease == 0 {
        Ok(())
    } else {
        lease::attach(ctx, lease, key, key.len() + value.len())
    }
}

/// Deletes a key. Returns whether it existed.
pub(crate) fn delete(ctx: &mut Context<'_>, key: &[u8]) -> Result<bool> {
    if View::of(ctx)?.hides(key) {
        return Ok(false);
    }
    lease::detach(ctx, key)?;
    Ok(ctx.delete(key))
}

/// Resolves a `REV` option. As in etcd, a transaction cannot name the revision that it is creating.
pub(crate) fn read_revision(ctx: &Context<'_>, requested: Revision) -> Result<Revision> {
    match requested {
        0 => Ok(ctx.revision()),
        _ if requested >= ctx.next_revision() => Err(Error::new(
            "FUTUREREV",
            format!("revision {requested} does not exist yet"),
        )),
        _ => Ok(requested),
    }
}

pub(crate) fn parse_key<'a>(args: &mut Args<'a>) -> Result<&'a [u8]> {
    non_empty(args.bytes("key")?)
}

pub(crate) fn non_empty(key: &[u8]) -> Result<&[u8]> {
    if key.is_empty() {
        Err(Error::new("EMPTYKEY", "the key is empty"))
    } else {
        Ok(key)
    }
}

pub(crate) fn reply(entry: Entry<'_>) -> Value {
    array![
        entry.key,
        entry.value,
        entry.create_revision,
        entry.mod_revision,
        entry.version,
        entry.tag
    ]
}

pub(crate) fn size(entry: Entry<'_>) -> usize {
    entry.key.len() + entry.value.len()
}

fn write_access(returns_previous: bool) -> Access {
    if returns_previous {
        Access::ReadWrite
    } else {
        Access::Write
    }
}
