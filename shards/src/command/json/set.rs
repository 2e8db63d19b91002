//! The JSON commands that can create a document: `JSON.SET`, `JSON.MSET` and `JSON.MERGE`.

use super::{Outcome, SYNTAX, edit, open, propagate_document, text_of};
use crate::command::Call;
use crate::key::Key;
use crate::shard::Shard;
use crate::value::json::{
    Budget, Document, Error, Kind, Path, Plan, Rules, Trial, Value, find_simple,
};
use std::borrow::Cow;
use std::collections::BTreeSet;

const NOT_ROOT: Error = Error::new("ERR new objects must be created at the root");

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    IfMissing,
    IfExists,
}

/// `JSON.SET key path value [NX | XX] [FPHA type]`
pub(in crate::command) fn set(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let condition = if call.args.len() == 4 {
        Condition::Always
    } else {
        set_options(call)?
    };
    let path = call.args.get(2);
    let value = Document::parse(call.args.get(3))?;
    let is_set = match open(shard, call)? {
        Some((handle, root)) if !is_root(path) => {
            let mut plan = Plan::new(root);
            let mut budget = Budget::under(shard.json_rules);
            match find_simple(path, root) {
                Some((old, _)) if condition != Condition::IfMissing => {
                    plan.replace(old, Cow::Borrowed(&value))?
                }
                _ => plan_set(
                    &mut plan,
                    root,
                    &Path::parse(path)?,
                    &value,
                    condition,
                    &mut budget,
                )?,
            }
            edit(shard, call, handle, &mut plan, &budget) > 0
        }
        Some(_) if condition == Condition::IfMissing => false,
        None if condition == Condition::IfExists => Path::parse(path).map(|_| false)?,
        None if !is_root(path) => return Path::parse(path).and(Err(NOT_ROOT)),
        _ => {
            shard.put_json(call.db, &call.key, &value, call.now);
            true
        }
    };
    if is_set {
        call.reply.ok()
    } else {
        call.reply.null()
    }
    Ok(())
}

fn set_options(call: &Call<'_, '_>) -> Result<Condition, Error> {
    let mut condition = Condition::Always;
    let mut at = 4;
    while at < call.args.len() {
        let names_float_type = || {
            at + 1 < call.args.len()
                && ["fp16", "bf16", "fp32", "fp64"]
                    .iter()
                    .any(|name| call.arg_is(at + 1, name))
        };
        match condition {
            Condition::Always if call.arg_is(at, "nx") => condition = Condition::IfMissing,
            Condition::Always if call.arg_is(at, "xx") => condition = Condition::IfExists,
            // It allows rounding arrays of floats to save memory. Numbers are kept as they are.
            _ if call.arg_is(at, "fpha") && names_float_type() => at += 1,
            _ => return Err(SYNTAX),
        }
        at += 1;
    }
    Ok(condition)
}

pub(super) fn is_root(path: &[u8]) -> bool {
    matches!(path, b"$" | b".")
}

/// Replaces the matches or, if there are none, adds a member.
fn plan_set<'v>(
    plan: &mut Plan<'v>,
    root: Value<'_>,
    path: &Path,
    value: &'v Document,
    condition: Condition,
    budget: &mut Budget,
) -> Outcome {
    let matches = path.select_distinct(root, budget)?;
    match (matches.is_empty(), condition) {
        (true, Condition::IfExists) | (false, Condition::IfMissing) => Ok(()),
        (true, _) => path
            .select_parent(root, budget)?
            .map_or(Ok(()), |(object, name)| {
                plan.add_member(object, name, value)
            }),
        (false, _) => {
            // A match inside another is written too before it is dropped, so the size of the result
            // does not limit the copies.
            budget.spend_on_copy((matches.len() - 1) * value.packed_bytes())?;
            matches
                .into_iter()
                .try_for_each(|old| plan.replace(old, Cow::Borrowed(value)))
        }
    }
}

/// One write of `JSON.MSET`.
struct Write<'a> {
    key: Key<'a>,
    path: &'a [u8],
    text: &'a [u8],
    value: Document,
}

impl Write<'_> {
    fn plan(&self, root: Value<'_>, budget: &mut Budget) -> Result<Plan<'_>, Error> {
        let mut plan = Plan::new(root);
        plan_set(
            &mut plan,
            root,
            &Path::parse(self.path)?,
            &self.value,
            Condition::Always,
            budget,
        )?;
        Ok(plan)
    }
}

/// `JSON.MSET key path value [key path value ...]`. A write whose path leads nowhere, before the
/// command or at its turn, is left out, and the reply is then null.
pub(in crate::command) fn mset(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let args = call.args;
    if args.len() % 3 != 1 {
        return Err(Error::new(
            "ERR wrong number of arguments for 'json.mset' command",
        ));
    }
    let parse = |at: usize| {
        Ok::<_, Error>(Write {
            key: call.key_at(shard, at),
            path: args.get(at + 1),
            text: args.get(at + 2),
            value: Document::parse(args.get(at + 2))?,
        })
    };
    let mut writes = Vec::new();
    let mut budget = Budget::under(shard.json_rules);
    for at in (1..args.len()).step_by(3) {
        let write = parse(at)?;
        let has_target = match shard.locate_live(call.db, &write.key, call.now) {
            Some((_, handle)) if !is_root(write.path) && shard.json_rules == Rules::Redis => {
                let root = shard.json_at(handle)?;
                // An error is reported below, unless an earlier write removes its cause.
                find_simple(write.path, root).is_some()
                    || !write
                        .plan(root, &mut budget)
                        .is_ok_and(|plan| plan.is_empty())
            }
            _ => true,
        };
        writes.extend(has_target.then_some(write));
    }
    let mut by_key: Vec<&Write<'_>> = writes.iter().collect();
    by_key.sort_by_key(|write| write.key.bytes);
    let mut budget = Budget::under(shard.json_rules);
    for writes in by_key.chunk_by(|left, right| left.key.bytes == right.key.bytes) {
        let root = shard
            .locate_live(call.db, &writes[0].key, call.now)
            .map(|(_, handle)| shard.json_at(handle))
            .transpose()?;
        check_writes(shard, root, writes, &mut budget)?;
    }
    let mut made = Vec::new();
    for write in &writes {
        let mut budget = Budget::under(shard.json_rules);
        match shard.locate_live(call.db, &write.key, call.now) {
            Some((_, handle)) if !is_root(write.path) => {
                let plan = shard
                    .json_at(handle)
                    .map_err(Error::from)
                    .and_then(|root| write.plan(root, &mut budget));
                let mut plan = plan.expect("the writes were checked");
                if shard.edit_json(call.db, &write.key, handle, &mut plan, call.now) == 0 {
                    continue;
                }
            }
            _ => shard.put_json(call.db, &write.key, &write.value, call.now),
        }
        made.push((write, budget.has_used_redis_rule()));
    }
    if !made.is_empty() {
        propagate_writes(shard, call, &made);
    }
    if made.len() == args.len() / 3 {
        call.reply.ok()
    } else {
        call.reply.null()
    }
    Ok(())
}

/// Propagates each write as a `JSON.SET`, or else the WAL and replicas would get whole documents.
/// They do if a write is marked as having used a rule of Redis.
fn propagate_writes(shard: &mut Shard, call: &Call<'_, '_>, made: &[(&Write<'_>, bool)]) {
    let needs_documents = made.iter().any(|(_, has_used_rule)| *has_used_rule);
    let mut seen = BTreeSet::new();
    let mut changes = Vec::new();
    for (write, _) in made {
        let key = write.key.bytes;
        if !needs_documents {
            changes.push((key, write.path, Cow::Borrowed(write.text)));
        } else if seen.insert(key) {
            changes.push((key, &b"$"[..], text_of(shard, call, &write.key).into()));
        }
    }
    let commands: Vec<[&[u8]; 4]> = changes
        .iter()
        .map(|(key, path, text)| [b"JSON.SET", *key, *path, text])
        .collect();
    let commands: Vec<&[&[u8]]> = commands.iter().map(|command| &command[..]).collect();
    shard.propagate_as(&commands);
}

/// Checks that a series of writes to one key would succeed.
fn check_writes(
    shard: &Shard,
    root: Option<Value<'_>>,
    writes: &[&Write<'_>],
    budget: &mut Budget,
) -> Outcome {
    let root = match writes {
        [only] if is_root(only.path) => return Ok(()),
        [first, later @ ..] if is_root(first.path) => {
            return try_writes(shard, first.value.root(), later, budget);
        }
        _ => root.ok_or(NOT_ROOT)?,
    };
    // Replacing one scalar cannot affect the path to another.
    let replaces_scalar = |write: &&Write<'_>| {
        !is_root(write.path)
            && find_simple(write.path, root)
                .is_some_and(|(old, _)| !matches!(old.kind(), Kind::Array | Kind::Object))
    };
    if writes.len() == 1
        || (writes.iter().all(replaces_scalar)
            && Plan::new(root).has_capacity_for(writes.iter().map(|write| &write.value)))
    {
        return writes
            .iter()
            .try_for_each(|write| write.plan(root, budget).map(drop));
    }
    try_writes(shard, root, writes, budget)
}

/// Makes the writes to a copy of the document.
fn try_writes(
    shard: &Shard,
    root: Value<'_>,
    writes: &[&Write<'_>],
    budget: &mut Budget,
) -> Outcome {
    let mut trial = Trial::new(root, *shard.key_seed());
    writes.iter().try_for_each(|write| {
        write
            .plan(trial.root(), budget)
            .map(|plan| trial.apply(plan))
    })
}

/// `JSON.MERGE key path patch`
pub(in crate::command) fn merge(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = Path::parse(call.args.get(2))?;
    let patch = Document::parse(call.args.get(3))?;
    let mut budget = Budget::under(shard.json_rules);
    let Some((handle, root)) = open(shard, call)? else {
        if !path.is_root() {
            return Err(NOT_ROOT);
        }
        let document = new_value(&patch, &mut budget);
        shard.put_json(call.db, &call.key, &document, call.now);
        if budget.has_used_redis_rule() {
            propagate_document(shard, call);
        }
        call.reply.ok();
        return Ok(());
    };
    let mut plan = Plan::new(root);
    let matches = path.select_distinct(root, &mut budget)?;
    if matches.is_empty() {
        let Some((object, name)) = path.select_parent(root, &mut budget)? else {
            call.reply.null();
            return Ok(());
        };
        plan.add_member(object, name, &new_value(&patch, &mut budget))?;
    }
    matches
        .into_iter()
        .try_for_each(|target| plan.merge(target, patch.root(), &mut budget))?;
    if plan.has_conflict() {
        return Err(Error::new(
            "ERR the patch gives conflicting changes, because one match of the path is inside \
             another",
        ));
    }
    edit(shard, call, handle, &mut plan, &budget);
    call.reply.ok();
    Ok(())
}

/// What a patch creates where there is no value. Redis stores it as it is, with its null members.
fn new_value<'p>(patch: &'p Document, budget: &mut Budget) -> Cow<'p, Document> {
    let without_nulls = Document::of_patch(patch.root());
    let has_nulls = without_nulls.packed_bytes() != patch.packed_bytes();
    if has_nulls && !budget.uses_redis_rule() {
        return Cow::Owned(without_nulls);
    }
    Cow::Borrowed(patch)
}
