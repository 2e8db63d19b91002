//! Fair locks and elections, using etcd's recipe so that etcd clients can contend for them too.
//!
//! Each contender owns the key `name/<lease ID in hex>`. The oldest key holds the lock, and its
//! creation revision is the fencing token. A waiter watches only its predecessor and itself, so a
//! release wakes one client.

use crate::budget::Budget;
use crate::deletion::View;
use crate::kv::{self, non_empty, reply, size};
use crate::lease;
use store::limits::SCAN_KEYS_MAX;
use store::{Access, Accesses, Args, Context, Entry, Error, KeyRange, Result, Value, Wake, array};

pub(crate) fn acquire(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    Contender::parse(args, false)?.contend(ctx)
}

pub(crate) fn campaign(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    Contender::parse(args, true)?.contend(ctx)
}

pub(crate) fn cancel_acquire(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    Contender::parse(args, false)?.cancel(ctx)
}

pub(crate) fn cancel_campaign(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    Contender::parse(args, true)?.cancel(ctx)
}

pub(crate) fn release(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let released = kv::delete(ctx, &Contender::parse(args, false)?.key)?;
    Ok(array![ctx.revision(), released])
}

pub(crate) fn proclaim(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let contender = Contender::parse(args, true)?;
    if !contender.is_holder(ctx)? {
        return Err(Error::new(
            "NOTELECTED",
            format!("lease {} is not the leader", contender.lease),
        ));
    }
    contender.put(ctx)?;
    Ok(ctx.revision().into())
}

pub(crate) fn leader(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    Ok(array![
        ctx.revision(),
        contenders(ctx, &parse_queue(args)?)?
            .min_by_key(position)
            .map(reply)
    ])
}

pub(crate) fn queue(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut entries: Vec<Entry<'_>> = contenders(ctx, &parse_queue(args)?)?.collect();
    Budget::default().spend(entries.len(), entries.iter().copied().map(size).sum())?;
    entries.sort_unstable_by_key(position);
    Ok(array![
        ctx.revision(),
        entries.into_iter().map(reply).collect::<Value>()
    ])
}

pub(crate) fn queue_read(args: &mut Args<'_>, accesses: &mut Accesses) -> Result<()> {
    parse_queue(args).map(|queue| accesses.push((queue, Access::Read)))
}

pub(crate) fn queue_written(args: &mut Args<'_>, accesses: &mut Accesses) -> Result<()> {
    parse_queue(args).map(|queue| accesses.push((queue, Access::ReadWrite)))
}

struct Contender<'a> {
    queue: KeyRange,
    key: Vec<u8>,
    lease: i64,
    value: Option<&'a [u8]>,
    timeout_ms: Option<u64>,
    /// Keeps its place in the queue when the call ends without the lock.
    stays: bool,
}

impl<'a> Contender<'a> {
    fn parse(args: &mut Args<'a>, has_value: bool) -> Result<Contender<'a>> {
        let queue = parse_queue(args)?;
        let lease = args.integer("lease ID")?;
        // Go formats a negative number with a sign.
        let suffix = format!(
            "{}{:x}",
            if lease < 0 { "-" } else { "" },
            lease.unsigned_abs()
        );
        let key = [&queue.start, suffix.as_bytes()].concat();
        let value = has_value.then(|| args.bytes("value")).transpose()?;
        let mut contender = Contender {
            queue,
            key,
            lease,
            value,
            timeout_ms: None,
            stays: false,
        };
        loop {
            match args.one_of(&["BLOCK", "STAY"]) {
                Some("BLOCK") => contender.timeout_ms = Some(args.unsigned("timeout")?),
                Some("STAY") => contender.stays = true,
                _ => return args.finish().map(|()| contender),
            }
        }
    }

    fn contend(&self, ctx: &mut Context<'_>) -> Result<Value> {
        lease::ttl_ms(ctx, self.lease)?;
        let is_rerun = ctx.quiet_through().is_some();
        let timeout_ms = self.timeout_ms.filter(|_| ctx.can_wait());
        let view = View::of(ctx)?;
        let own = view.get(&self.key);
        let token = own.map_or(ctx.next_revision(), |own| own.create_revision);
        match own {
            None if is_rerun => return Err(Error::new("NOLEASE", "the waiter's key was deleted")),
            None if timeout_ms.is_none() && !self.stays && view.count(&self.queue) > 0 => {
                return Ok(Value::Null);
            }
            Some(own) if is_rerun || self.value.is_none_or(|value| value == own.value) => {}
            _ => self.put(ctx)?,
        }
        let ahead = contenders(ctx, &self.queue)?
            .filter(|other| position(other) < (token, &self.key))
            .max_by_key(position);
        let Some(ahead) = ahead.map(|ahead| KeyRange::key(ahead.key)) else {
            return Ok(array![ctx.revision(), &self.key[..], token]);
        };
        match timeout_ms {
            Some(timeout_ms) => ctx.wait(
                timeout_ms,
                Wake::Keys(vec![ahead, KeyRange::key(&self.key)]),
            ),
            None if is_rerun && !self.stays => _ = kv::delete(ctx, &self.key)?,
            None => {}
        }
        Ok(Value::Null)
    }

    fn put(&self, ctx: &mut Context<'_>) -> Result<()> {
        lease::check_usable(ctx, self.lease, &mut Budget::default())?;
        kv::put(ctx, &self.key, self.value.unwrap_or_default(), self.lease)
    }

    /// Never removes the holder: a retry on another connection may already have been granted the
    /// lock.
    fn cancel(&self, ctx: &mut Context<'_>) -> Result<Value> {
        if !self.stays && !self.is_holder(ctx)? {
            kv::delete(ctx, &self.key)?;
        }
        Ok(Value::Ok)
    }

    fn is_holder(&self, ctx: &Context<'_>) -> Result<bool> {
        Ok(contenders(ctx, &self.queue)?
            .min_by_key(position)
            .is_some_and(|holder| holder.key == self.key))
    }
}

fn parse_queue(args: &mut Args<'_>) -> Result<KeyRange> {
    Ok(KeyRange::prefix(
        &[non_empty(args.bytes("name")?)?, b"/"].concat(),
    ))
}

fn contenders<'c>(
    store: &'c store::Store,
    queue: &KeyRange,
) -> Result<impl Iterator<Item = Entry<'c>> + use<'c>> {
    let view = View::of(store)?;
    if view.count(queue) > SCAN_KEYS_MAX {
        return Err(Error::too_large(format!(
            "a lock or election has at most {SCAN_KEYS_MAX} contenders"
        )));
    }
    Ok(view.range(queue))
}

/// The order of the queue. The key breaks ties between keys that one transaction created.
fn position<'e>(entry: &Entry<'e>) -> (u64, &'e [u8]) {
    (entry.create_revision, entry.key)
}
