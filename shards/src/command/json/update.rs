//! The JSON commands that change or remove existing values.

use super::{
    NO_KEY, Outcome, clamp_index, edit, integer_at, no_path_of, open, path_at, propagate_document,
    reply_count, reply_number, reply_results, wrong_type,
};
use crate::command::Call;
use crate::shard::Shard;
use crate::value::json::{Budget, Document, Error, Kind, Operation, Path, Plan, Value};
use std::borrow::Cow;
use wire::Proto;

/// Plans a change of each match of this type, and then makes all of them. Returns a result per
/// match, `None` for those of another type. A legacy path must have a match of this type.
fn update<'v, T>(
    shard: &mut Shard,
    call: &Call<'_, '_>,
    (path, kind): (&Path, Kind),
    mut change: impl FnMut(&mut Plan<'v>, Value<'_>) -> Result<T, Error>,
) -> Result<Vec<Option<T>>, Error> {
    let (handle, root) = open(shard, call)?.ok_or(NO_KEY)?;
    let mut budget = Budget::under(shard.json_rules);
    let matches = path.select_distinct(root, &mut budget)?;
    let mut plan = Plan::new(root);
    if path.is_legacy() && matches.iter().all(|value| value.kind() != kind) {
        return Err(no_path_of(kind));
    }
    let results = matches.into_iter().map(|value| {
        (value.kind() == kind)
            .then(|| change(&mut plan, value))
            .transpose()
    });
    let results = results.collect::<Result<_, _>>()?;
    edit(shard, call, handle, &mut plan, &budget);
    Ok(results)
}

/// `JSON.DEL key [path]`. Removing a document's last member or element deletes the key.
pub(in crate::command) fn del(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = path_at(call, 2, 3)?;
    let removed = match open(shard, call)? {
        _ if path.is_root() => usize::from(shard.delete(call.db, &call.key, call.now)),
        None => 0,
        Some((handle, root)) => {
            let mut plan = Plan::new(root);
            let mut budget = Budget::under(shard.json_rules);
            path.select(root, &mut budget)?
                .into_iter()
                .for_each(|value| plan.remove(value));
            let removed = edit(shard, call, handle, &mut plan, &budget);
            let is_empty = open(shard, call)?.is_some_and(|(_, root)| root.count() == 0);
            if removed > 0 && is_empty && budget.uses_redis_rule() {
                shard.delete(call.db, &call.key, call.now);
                shard.propagate_as(&[&[b"DEL", call.key.bytes]]);
            }
            removed
        }
    };
    reply_count(&mut call.reply, removed);
    Ok(())
}

/// `JSON.CLEAR key [path]`
pub(in crate::command) fn clear(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = path_at(call, 2, 3)?;
    let (handle, root) = open(shard, call)?.ok_or(NO_KEY)?;
    let mut plan = Plan::new(root);
    let mut budget = Budget::under(shard.json_rules);
    path.select_distinct(root, &mut budget)?
        .into_iter()
        .try_for_each(|value| plan.clear(value))?;
    let cleared = edit(shard, call, handle, &mut plan, &budget);
    reply_count(&mut call.reply, cleared);
    Ok(())
}

/// `JSON.TOGGLE key [path]`
pub(in crate::command) fn toggle(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = path_at(call, 2, 3)?;
    let results = update(shard, call, (&path, Kind::Bool), |plan, value| {
        let new = value.as_bool() == Some(false);
        plan.set_bool(value, new).map(|()| new)
    })?;
    reply_results(&mut call.reply, &path, results, |reply, new| {
        if path.is_legacy() {
            reply.bulk(if new { b"true" } else { b"false" })
        } else {
            reply.integer(new.into())
        }
    });
    Ok(())
}

/// `JSON.NUMINCRBY`, `JSON.NUMMULTBY` and `JSON.NUMPOWBY`, with the arguments `key path number`.
pub(in crate::command) fn calculate(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    operation: Operation,
) -> Outcome {
    let path = path_at(call, 2, 4)?;
    let operand = Document::parse(call.args.get(3))?;
    let operand = operand
        .root()
        .as_number()
        .ok_or(Error::new("ERR bad input number"))?
        .to_operand();
    let mut budget = Budget::default();
    let mut results = update(shard, call, (&path, Kind::Number), |plan, value| {
        let number = value.as_number().expect("the match is a number");
        budget.spend(number.parse_steps())?;
        let result = number.apply(operation, &operand)?;
        plan.replace(value, Cow::Owned(result.clone()))
            .map(|()| result)
    })?;
    // The last digit of a power may differ between machines.
    if operation == Operation::Power && results.iter().any(Option::is_some) {
        propagate_document(shard, call);
    }
    if path.is_legacy() {
        results = vec![results.into_iter().flatten().next_back()];
    }
    let numbers = results
        .iter()
        .map(|result| result.as_ref().map(Document::root));
    if call.reply.proto() == Proto::Resp3 {
        call.reply.array(results.len());
        numbers.for_each(|number| {
            if let Some(number) = number {
                reply_number(&mut call.reply, number)
            } else {
                call.reply.null()
            }
        });
    } else {
        let text = numbers
            .map(|number| number.map_or(&b"null"[..], Value::text))
            .collect::<Vec<_>>()
            .join(&b',');
        call.reply.bulk(&if path.is_legacy() {
            text
        } else {
            [b"[", &text[..], b"]"].concat()
        });
    }
    Ok(())
}

/// `JSON.STRAPPEND key [path] string`
pub(in crate::command) fn strappend(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let last = call.args.len() - 1;
    let path = path_at(call, if last == 2 { 3 } else { 2 }, 4)?;
    let suffix = Document::parse(call.args.get(last))?;
    let Some(suffix) = suffix.root().as_string() else {
        return Err(wrong_type(Kind::String));
    };
    let lengths = update(shard, call, (&path, Kind::String), |plan, string| {
        plan.append(string, suffix)
            .map(|()| string.text().len() + suffix.len())
    })?;
    reply_results(&mut call.reply, &path, lengths, reply_count);
    Ok(())
}

/// `JSON.ARRAPPEND key path value [value ...]`
pub(in crate::command) fn arrappend(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    insert(shard, call, None, 3)
}

/// `JSON.ARRINSERT key path index value [value ...]`
pub(in crate::command) fn arrinsert(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    insert(shard, call, Some(integer_at(call, 3, 0)?), 4)
}

fn insert(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    index: Option<i64>,
    first_value: usize,
) -> Outcome {
    let path = Path::parse(call.args.get(2))?;
    let values = call
        .args
        .iter_from(first_value)
        .map(Document::parse)
        .collect::<Result<Vec<_>, _>>()?;
    let lengths = update(shard, call, (&path, Kind::Array), |plan, array| {
        let len = array.count();
        if index.is_some_and(|index| index.unsigned_abs() > len as u64) {
            return Err(Error::new("ERR index out of bounds"));
        }
        plan.insert(
            array,
            index.map_or(len, |index| clamp_index(index, len, len)),
            &values,
        )
        .map(|()| len + values.len())
    })?;
    reply_results(&mut call.reply, &path, lengths, reply_count);
    Ok(())
}

/// `JSON.ARRPOP key [path [index]]`
pub(in crate::command) fn arrpop(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = path_at(call, 2, 4)?;
    let index = integer_at(call, 3, -1)?;
    let mut budget = Budget::default();
    let popped = update(shard, call, (&path, Kind::Array), |plan, array| {
        let len = array.count();
        let Some(element) = array.at(clamp_index(index, len, len.saturating_sub(1)) as i64) else {
            return Ok(None);
        };
        let mut text = Vec::new();
        element.write(&mut text);
        plan.remove(element);
        budget.spend_on(text.len()).map(|()| Some(text))
    })?;
    reply_results(
        &mut call.reply,
        &path,
        popped.into_iter().map(Option::flatten).collect(),
        |reply, text| reply.bulk(&text),
    );
    Ok(())
}

/// `JSON.ARRTRIM key path start stop`
pub(in crate::command) fn arrtrim(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = path_at(call, 2, 5)?;
    let start = integer_at(call, 3, 0)?;
    let stop = integer_at(call, 4, 0)?;
    let lengths = update(shard, call, (&path, Kind::Array), |plan, array| {
        let len = array.count();
        let start = clamp_index(start, len, len);
        let end = (clamp_index(stop, len, len) + 1).clamp(start, len);
        plan.remove_range(array, 0..start);
        plan.remove_range(array, end..len);
        Ok(end - start)
    })?;
    reply_results(&mut call.reply, &path, lengths, reply_count);
    Ok(())
}
