//! The functions and operators that evaluate a `jsonpath`.

use super::registry::Registry;
use super::{Call, array};
use crate::error::{ensure, error};
use crate::jsonpath::{Evaluator, Path, is_suppressible};
use crate::limits::{check_depth, check_size};
use crate::{Datum, Json, Result};

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "@?(jsonb, jsonpath) bool; jsonb_path_exists(jsonb, jsonpath, jsonb?, bool?) bool;
        jsonb_path_exists_tz(jsonb, jsonpath, jsonb?, bool?) bool stable",
        |c| {
            evaluate(
                c,
                |evaluator| Ok(silenced(c, evaluator.has_items())?.into()),
            )
        },
    );
    r.scalar(
        "@@(jsonb, jsonpath) bool; jsonb_path_match(jsonb, jsonpath, jsonb?, bool?) bool;
        jsonb_path_match_tz(jsonb, jsonpath, jsonb?, bool?) bool stable",
        |c| match items(c)?[..] {
            [Json::Bool(holds)] => Ok(holds.into()),
            [Json::Null] => Ok(Datum::Null),
            _ if is_silent(c) => Ok(Datum::Null),
            _ => Err(error!(
                SINGLETON_SQL_JSON_ITEM_REQUIRED,
                "single boolean result is expected"
            )),
        },
    );
    r.set(
        "jsonb_path_query(jsonb, jsonpath, jsonb?, bool?) jsonb;
        jsonb_path_query_tz(jsonb, jsonpath, jsonb?, bool?) jsonb stable",
        |c| {
            let values = items(c)?.into_iter().map(Datum::from);
            Ok(array::unnest(Datum::Array(values.collect())))
        },
    );
    r.scalar(
        "jsonb_path_query_array(jsonb, jsonpath, jsonb?, bool?) jsonb;
        jsonb_path_query_array_tz(jsonb, jsonpath, jsonb?, bool?) jsonb stable",
        |c| {
            let array = Json::Array(items(c)?);
            check_depth(array.depth()).map(|()| array.into())
        },
    );
    r.scalar(
        "jsonb_path_query_first(jsonb, jsonpath, jsonb?, bool?) jsonb;
        jsonb_path_query_first_tz(jsonb, jsonpath, jsonb?, bool?) jsonb stable",
        |c| Ok(items(c)?.into_iter().next().into()),
    );
}

/// The operators always are.
fn is_silent(c: &Call) -> bool {
    c.function.name.starts_with('@') || c.optional_bool(3) == Some(true)
}

fn silenced<T>(c: &Call, outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if is_silent(c) && is_suppressible(&error) => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn evaluate<T>(c: &Call, run: impl FnOnce(&mut Evaluator) -> Result<T>) -> Result<T> {
    let none = Json::Object(Vec::new());
    let variables = if c.args.len() > 2 { c.jsonb(2)? } else { &none };
    ensure!(
        matches!(variables, Json::Object(_)),
        INVALID_PARAMETER_VALUE,
        "\"vars\" argument is not an object"
    );
    let path = Path::cached(c.text(1)?)?;
    let uses_zone = c.function.name.ends_with("_tz");
    run(&mut Evaluator::new(
        &path,
        c.jsonb(0)?,
        variables,
        uses_zone,
        c.env,
    ))
}

/// A silent call returns the items before an error.
fn items(c: &Call) -> Result<Vec<Json>> {
    evaluate(c, |evaluator| {
        let mut found = Vec::new();
        silenced(c, evaluator.items(&mut found))?;
        let mut bytes = 0;
        let copies = found.into_iter().map(|item| {
            let json = item.into_json()?;
            bytes += json.memory_size();
            check_size(bytes)
                .and(check_depth(json.depth()))
                .map(|()| json)
        });
        copies.collect()
    })
}
