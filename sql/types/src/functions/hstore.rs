//! The functions and operators of `hstore`.

use std::collections::HashSet;

use super::registry::Registry;
use super::{Call, single_column};
use crate::error::{ensure, error};
use crate::hstore::{build, pairs};
use crate::internal::{Datum, Json, Result};

pub(super) fn register(r: &mut Registry) {
    r.scalar("->(hstore, text) text in:hstore", |c| {
        Ok(get(c.jsonb(0)?, &c.args[1]).flatten().into())
    });
    r.scalar("->(hstore, _text) _text in:hstore", |c| {
        c.args[1].map_items(|key| Ok(get(c.jsonb(0)?, key).flatten().into()))
    });
    r.scalar("? exist(hstore, text) bool in:hstore", |c| {
        Ok(get(c.jsonb(0)?, &c.args[1]).is_some().into())
    });
    r.scalar("defined(hstore, text) bool in:hstore", |c| {
        Ok(get(c.jsonb(0)?, &c.args[1]).flatten().is_some().into())
    });
    r.scalar("?| ?&(hstore, _text) bool in:hstore", |c| {
        let store = c.jsonb(0)?;
        let mut found = c
            .array(1)?
            .iter()
            .filter(|key| !key.is_null())
            .map(|key| get(store, key).is_some());
        Ok(if c.function.name == "?|" {
            found.any(|found| found)
        } else {
            found.all(|found| found)
        }
        .into())
    });
    r.scalar("@> <@(hstore, hstore) bool in:hstore", |c| {
        let inner = usize::from(c.function.name == "@>");
        let outer = c.jsonb(1 - inner)?;
        Ok(pairs(c.jsonb(inner)?)
            .all(|(key, value)| get(outer, &key.into()) == Some(value))
            .into())
    });
    r.scalar("||(hstore, hstore) hstore in:hstore", |c| {
        Ok(collect(pairs(c.jsonb(1)?).chain(pairs(c.jsonb(0)?))))
    });
    r.scalar(
        "- delete(hstore, T) hstore in:hstore for text _text; slice(hstore, _text) hstore \
         in:hstore",
        |c| {
            let keys: HashSet<_> = c
                .array(1)
                .unwrap_or(&c.args[1..])
                .iter()
                .filter_map(Datum::as_str)
                .collect();
            Ok(collect(pairs(c.jsonb(0)?).filter(|(key, _)| {
                keys.contains(key) == (c.function.name == "slice")
            })))
        },
    );
    r.scalar("- delete(hstore, hstore) hstore in:hstore", |c| {
        let removed = c.jsonb(1)?;
        Ok(collect(pairs(c.jsonb(0)?).filter(|(key, value)| {
            get(removed, &(*key).into()) != Some(*value)
        })))
    });
    r.scalar("akeys avals(hstore) _text in:hstore", |c| {
        side(c).map(Datum::from)
    });
    r.set("skeys svals(hstore) text in:hstore", |c| {
        Ok(single_column(side(c)?.into_iter().map(Ok)))
    });
    r.set("each(hstore) key:text,value:text in:hstore", |c| {
        Ok(Box::new(
            Vec::from_iter(
                pairs(c.jsonb(0)?).map(|(key, value)| Ok(vec![key.into(), value.into()])),
            )
            .into_iter(),
        ))
    });
    r.scalar("hstore_to_array(hstore) _text in:hstore", |c| {
        Ok(Datum::Array(
            pairs(c.jsonb(0)?)
                .flat_map(|(key, value)| [key.into(), value.into()])
                .collect(),
        ))
    });
    r.scalar(
        "hstore_to_json(hstore) json in:hstore; hstore_to_jsonb(hstore) jsonb in:hstore",
        |c| c.cast(0, c.ret()),
    );
    register_constructors(r);
}

fn register_constructors(r: &mut Registry) {
    r.scalar("hstore(text, text) hstore nullable in:hstore", |c| {
        Ok(c.optional_text(0)
            .map(|key| collect([(key, c.optional_text(1))]))
            .into())
    });
    r.scalar("hstore(_text) hstore in:hstore", |c| {
        let (pairs, rest) = c.array(0)?.as_chunks();
        ensure!(
            rest.is_empty(),
            ARRAY_SUBSCRIPT_ERROR,
            "array must have even number of elements"
        );
        from_values(pairs.iter().map(|[key, value]| (key, value)))
    });
    r.scalar("hstore(_text, _text) hstore in:hstore", |c| {
        ensure!(
            c.array(0)?.len() == c.array(1)?.len(),
            ARRAY_SUBSCRIPT_ERROR,
            "arrays must have same bounds"
        );
        from_values(c.array(0)?.iter().zip(c.array(1)?))
    });
    r.scalar("hstore(record) hstore in:hstore", |c| {
        let text = |field: &crate::internal::Field| {
            (!field.value.is_null()).then(|| field.value.to_text(field.ty, c.env))
        };
        Ok(build(
            c.args[0]
                .fields()
                .iter()
                .map(|field| (field.name.to_string(), text(field))),
        ))
    });
}

/// `None` if the key is missing.
fn get<'a>(store: &'a Json, key: &Datum) -> Option<Option<&'a str>> {
    store.member(key.as_str()?).map(|value| {
        if let Json::String(text) = value {
            Some(text.as_str())
        } else {
            None
        }
    })
}

/// The keys or the values, depending on the name of the function.
fn side(c: &Call) -> Result<Vec<Datum>> {
    Ok(pairs(c.jsonb(0)?)
        .map(|(key, value)| {
            if c.function.name.ends_with("keys") {
                key.into()
            } else {
                value.into()
            }
        })
        .collect())
}

fn collect<'a>(pairs: impl IntoIterator<Item = (&'a str, Option<&'a str>)>) -> Datum {
    build(
        pairs
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value.map(str::to_owned))),
    )
}

fn from_values<'a>(pairs: impl Iterator<Item = (&'a Datum, &'a Datum)>) -> Result<Datum> {
    let pairs = pairs
        .map(|(key, value)| Some((key.as_str()?, value.as_str())))
        .collect::<Option<Vec<_>>>();
    pairs.map(collect).ok_or_else(|| {
        error!(
            NULL_VALUE_NOT_ALLOWED,
            "null value not allowed for hstore key"
        )
    })
}
