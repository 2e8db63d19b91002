//! The functions and operators of `ltree`.

use super::Call;
use super::registry::Registry;
use crate::error::ensure;
use crate::format::stored_text;
use crate::ltree::{Pattern, Search, labels, parse_path};
use crate::{Datum, Result, Type};

/// An array among the operands passes if one of its elements does. Each operator also has a form
/// with `^`, which never uses an index.
const TESTS: &str = "@> <@ ^@> ^<@(ltree, T) bool in:ltree for ltree _ltree;
    @> <@ ^@> ^<@(_ltree, ltree) bool in:ltree;
    ~ ^~(T, lquery) bool in:ltree for ltree _ltree; ~ ^~(lquery, T) bool in:ltree for ltree _ltree;
    ? ^?(T, _lquery) bool in:ltree for ltree _ltree;
    ? ^?(_lquery, T) bool in:ltree for ltree _ltree;
    @ ^@(T, ltxtquery) bool in:ltree for ltree _ltree;
    @ ^@(ltxtquery, T) bool in:ltree for ltree _ltree";

pub(super) fn register(r: &mut Registry) {
    r.scalar(TESTS, |c| Ok(first_match(c)?.is_some().into()));
    r.scalar(
        "?@> ?<@(_ltree, ltree) ltree in:ltree; ?~(_ltree, lquery) ltree in:ltree; ?@(_ltree, \
         ltxtquery) ltree in:ltree",
        |c| Ok(first_match(c)?.cloned().into()),
    );
    r.scalar(
        "||(ltree, T) ltree in:ltree for ltree text; ||(text, ltree) ltree in:ltree",
        |c| {
            let parts = [c.text(0)?, c.text(1)?]
                .into_iter()
                .filter(|part| !part.is_empty());
            parse_path(&Vec::from_iter(parts).join("."))
        },
    );
    r.scalar("text2ltree(text) ltree in:ltree", |c| {
        parse_path(c.text(0)?)
    });
    r.scalar("ltree2text(ltree) text in:ltree", |c| Ok(c.args[0].clone()));
    r.scalar("nlevel(ltree) int4 in:ltree", |c| Ok(levels(c)?.into()));
    r.scalar("subltree(ltree, int4, int4) ltree in:ltree", |c| {
        slice(c, c.int(1)?, c.int(2)?)
    });
    r.scalar("subpath(ltree, int4, int4?) ltree in:ltree", |c| {
        let levels = levels(c)?;
        let from_end = |position: i64| position + if position < 0 { levels } else { 0 };
        // PostgreSQL wraps an offset before the start around once more.
        let start = from_end(from_end(c.int(1)?));
        let end = match c.optional_int(2) {
            None => levels,
            Some(length @ ..0) => levels + length,
            Some(length) => start + length,
        };
        slice(c, start, end)
    });
    r.scalar("index(ltree, ltree, int4?) int4 in:ltree", |c| {
        let path = labels(c.text(0)?);
        let part = labels(c.text(1)?);
        let start = match c.optional_int(2).unwrap_or(0) {
            offset @ ..0 => (path.len() as i64 + offset).max(0),
            offset => offset,
        };
        let found = (start as usize..path.len())
            .find(|at| !part.is_empty() && path[*at..].starts_with(&part));
        Ok(found.map_or(-1, |at| at as i64).into())
    });
    r.scalar("lca(ltree, ltree...) ltree in:ltree", |c| {
        Ok(common_ancestor(c.args))
    });
    r.scalar("lca(_ltree) ltree in:ltree", |c| {
        Ok(common_ancestor(elements(c, 0)?))
    });
}

fn levels(c: &Call) -> Result<i64> {
    Ok(labels(c.text(0)?).len() as i64)
}

fn slice(c: &Call, start: i64, end: i64) -> Result<Datum> {
    let labels = labels(c.text(0)?);
    ensure!(
        (0..labels.len() as i64).contains(&start) && start <= end,
        INVALID_PARAMETER_VALUE,
        "invalid positions"
    );
    Ok(labels[start as usize..labels.len().min(end as usize)]
        .join(".")
        .into())
}

/// The elements of an array, or else the argument alone.
fn elements<'a>(c: &Call<'a>, index: usize) -> Result<&'a [Datum]> {
    let value = &c.args[index];
    let items = value.as_array().unwrap_or(std::slice::from_ref(value));
    ensure!(
        !items.iter().any(Datum::is_null),
        NULL_VALUE_NOT_ALLOWED,
        "array must not contain nulls"
    );
    Ok(items)
}

fn is_ancestor(ancestor: &str, path: &str) -> bool {
    let rest = path.strip_prefix(ancestor);
    ancestor.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// The first path for which the operator holds.
fn first_match<'a>(c: &Call<'a>) -> Result<Option<&'a Datum>> {
    let types = [0, 1].map(|index| c.ty(index).element().unwrap_or(c.ty(index)));
    let paths = usize::from(types[0] != Type::Ltree);
    for path in elements(c, paths)? {
        c.env.check_interrupt()?;
        let text = stored_text(path);
        for operand in elements(c, 1 - paths)?.iter().map(stored_text) {
            let holds = match types[1 - paths] {
                Type::Lquery => Pattern::parse(operand)?.matches(&labels(text), c.env)?,
                Type::LtxtQuery => Search::parse(operand)?.matches(&labels(text)),
                _ if c.function.name.ends_with('>') => is_ancestor(text, operand),
                _ => is_ancestor(operand, text),
            };
            if holds {
                return Ok(Some(path));
            }
        }
    }
    Ok(None)
}

/// A path is not its own ancestor here, so the empty one has none.
fn common_ancestor(paths: &[Datum]) -> Datum {
    let parents = paths.iter().map(|path| {
        let mut labels = labels(stored_text(path));
        labels.pop().map(|_| labels)
    });
    let shared = parents.reduce(|shared, next| {
        let pairs = shared?.into_iter().zip(next?);
        Some(pairs.take_while(|(a, b)| a == b).map(|(a, _)| a).collect())
    });
    shared.flatten().map(|labels| labels.join(".")).into()
}
