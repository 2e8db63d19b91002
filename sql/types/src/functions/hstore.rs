//! The functions and operators of `hstore`.

use std::collections::HashSet;

use super::registry::Registry;
use super::{Call, single_column};
use crate::error::{ensure, error};
use crate::hstore::{build, of_array, of_values, pairs};
use crate::json::{quote, validate};
use crate::{Datum, Dimension, Field, Json, NO_TYPMOD, Result};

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
        keys_and_values(c).map(Datum::from)
    });
    r.scalar(
        "hstore_to_json(hstore) json in:hstore; hstore_to_jsonb(hstore) jsonb in:hstore",
        |c| c.cast(0, c.ret()),
    );
    register_constructors(r);
    r.scalar("%%(hstore) _text in:hstore", |c| {
        keys_and_values(c).map(Datum::from)
    });
    r.scalar("%# hstore_to_matrix(hstore) _text in:hstore", |c| {
        let items = keys_and_values(c)?;
        let dimensions = [items.len() / 2, 2].map(|length| Dimension { lower: 1, length });
        crate::array::build(items, &dimensions)
    });
    r.scalar(
        "hstore_to_json_loose(hstore) json in:hstore; hstore_to_jsonb_loose(hstore) jsonb \
         in:hstore",
        to_loose_json,
    );
    r.scalar(
        "#= populate_record(anyelement, hstore) anyelement nullable in:hstore",
        populate,
    );
    r.scalar("hstore_assign(hstore, text, text) hstore nullable", assign);
}

/// `store[key] = value`, in which a NULL store counts as empty.
fn assign(c: &Call) -> Result<Datum> {
    let Some(key) = c.optional_text(1) else {
        return Err(error!(
            NULL_VALUE_NOT_ALLOWED,
            "hstore subscript in assignment must not be null"
        ));
    };
    let old = (!c.args[0].is_null()).then(|| c.jsonb(0)).transpose()?;
    let others = old.into_iter().flat_map(pairs);
    Ok(collect(
        [(key, c.optional_text(2))].into_iter().chain(others),
    ))
}

fn register_constructors(r: &mut Registry) {
    r.scalar("hstore(text, text) hstore nullable in:hstore", |c| {
        Ok(c.optional_text(0)
            .map(|key| collect([(key, c.optional_text(1))]))
            .into())
    });
    r.scalar("hstore(_text) hstore in:hstore", |c| of_array(&c.args[0]));
    r.scalar("hstore(_text, _text) hstore in:hstore", |c| {
        ensure!(
            c.array(0)?.len() == c.array(1)?.len(),
            ARRAY_SUBSCRIPT_ERROR,
            "arrays must have same bounds"
        );
        of_values(c.array(0)?.iter().zip(c.array(1)?))
    });
    r.scalar("hstore(record) hstore in:hstore", |c| {
        let text =
            |field: &Field| (!field.value.is_null()).then(|| field.value.to_text(field.ty, c.env));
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

fn keys_and_values(c: &Call) -> Result<Vec<Datum>> {
    let pairs = pairs(c.jsonb(0)?);
    Ok(pairs
        .flat_map(|(key, value)| [key.into(), value.into()])
        .collect())
}

/// Values that look like numbers or booleans become those.
fn to_loose_json(c: &Call) -> Result<Datum> {
    let members = pairs(c.jsonb(0)?).map(|(key, value)| {
        let is_number = |text: &str| {
            text.starts_with(|first: char| first == '-' || first.is_ascii_digit())
                && validate(text).is_ok_and(|bare| bare == text)
        };
        let value = match value {
            None => "null".into(),
            Some("t") => "true".into(),
            Some("f") => "false".into(),
            Some(text) if is_number(text) => text.into(),
            Some(text) => quote(text),
        };
        format!("{}: {value}", quote(key))
    });
    super::json_build::document(c, &format!("{{{}}}", Vec::from_iter(members).join(", ")))
}

/// Replaces the fields of a row that have a key of their name.
fn populate(c: &Call) -> Result<Datum> {
    ensure!(
        c.ret().is_row(),
        DATATYPE_MISMATCH,
        "first argument must be a row type"
    );
    let Ok(store) = c.jsonb(1) else {
        return Ok(c.args[0].clone());
    };
    let declared = Vec::from_iter(c.ret().attributes().into_iter().flatten());
    let nulls = c.ret().compose(declared.iter().map(|_| Datum::Null));
    let old = if c.args[0].is_null() {
        &nulls
    } else {
        &c.args[0]
    };
    let fields = old.fields().iter().enumerate().map(|(position, field)| {
        let typmod = declared.get(position).map_or(NO_TYPMOD, |own| own.typmod);
        let value = match get(store, &Datum::Text(field.name.clone())) {
            None => field.value.clone(),
            Some(None) => Datum::Null,
            Some(Some(text)) => {
                Datum::from_text(text, field.ty, c.env)?.apply_typmod(field.ty, typmod, false)?
            }
        };
        Ok(Field {
            value,
            ..field.clone()
        })
    });
    fields.collect::<Result<_>>().map(Datum::Record)
}
