//! Functions and operators that build or modify JSON.

use super::Call;
use super::json_query::position;
use super::registry::Registry;
use super::string::join;
use crate::datetime::{format_date, format_timestamp};
use crate::error::{ensure, error};
use crate::json::{Shallow, quote};
use crate::limits::{check_depth, check_size};
use crate::{Datum, Env, Json, Result, TimeZone, Type, array};

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "to_json(anyelement) json stable; to_jsonb(anyelement) jsonb stable; row_to_json(record) \
         json stable; array_to_json(anyarray) json stable",
        |c| document(c, &value(c, 0)),
    );
    r.scalar(
        "row_to_json(record, bool) json stable; array_to_json(anyarray, bool) json stable",
        |c| {
            let text = value(c, 0);
            Ok(if c.bool(1)? {
                with_line_breaks(&text)?
            } else {
                text
            }
            .into())
        },
    );
    r.scalar("json_strip_nulls(json) json", |c| {
        let keep = |text: &str| Ok(text.to_owned());
        Ok(compacted(c.text(0)?, true, &keep, 0)?.into())
    });
    r.scalar(
        "jsonb_set_lax(jsonb, _text, jsonb, bool?, text?) jsonb nullable",
        set_lax,
    );
    r.scalar(
        "json_build_array(any?...) json nullable stable; jsonb_build_array(any?...) jsonb nullable \
         stable",
        |c| {
            document(
                c,
                &format!(
                    "[{}]",
                    join((0..c.args.len()).map(|index| value(c, index)), ", ")?
                ),
            )
        },
    );
    r.scalar(
        "json_build_object(any?...) json nullable stable; jsonb_build_object(any?...) jsonb \
         nullable stable",
        |c| {
            ensure!(
                c.args.len().is_multiple_of(2),
                INVALID_PARAMETER_VALUE,
                "argument list must have even number of elements"
            );
            let members =
                Datum::collect((0..c.args.len()).step_by(2).map(|index| member(c, index)))?;
            document(
                c,
                &format!(
                    "{{{}}}",
                    join(
                        members
                            .as_array()
                            .into_iter()
                            .flatten()
                            .filter_map(Datum::as_str),
                        ", "
                    )?
                ),
            )
        },
    );
    r.scalar("||(jsonb, jsonb) jsonb", |c| {
        let elements = |json: &Json| {
            if let Json::Array(items) = json {
                items.clone()
            } else {
                vec![json.clone()]
            }
        };
        checked(match (c.jsonb(0)?, c.jsonb(1)?) {
            (Json::Object(left), Json::Object(right)) => Json::object([&left[..], right].concat()),
            (left, right) => Json::Array([elements(left), elements(right)].concat()),
        })
    });
    r.scalar("-(jsonb, text) jsonb", |c| {
        remove_keys(c.jsonb(0)?.clone(), &c.args[1..])
    });
    r.scalar("-(jsonb, _text) jsonb", |c| {
        remove_keys(c.jsonb(0)?.clone(), c.array(1)?)
    });
    r.scalar("-(jsonb, int4) jsonb", |c| {
        ensure!(
            matches!(c.jsonb(0)?, Json::Array(_)),
            INVALID_PARAMETER_VALUE,
            "cannot delete from a non-array using integer index"
        );
        edited(c, &[c.output(1).into()], Edit::Remove)
    });
    r.scalar("#-(jsonb, _text) jsonb", |c| {
        edited(c, c.array(1)?, Edit::Remove)
    });
    r.scalar("jsonb_delete(jsonb, text) jsonb", |c| {
        remove_keys(c.jsonb(0)?.clone(), &c.args[1..])
    });
    r.scalar("jsonb_delete_path(jsonb, _text) jsonb", |c| {
        edited(c, c.array(1)?, Edit::Remove)
    });
    r.scalar("jsonb_set(jsonb, _text, jsonb, bool?) jsonb", |c| {
        edited(
            c,
            c.array(1)?,
            Edit::Set {
                value: c.jsonb(2)?,
                create: c.optional_bool(3).unwrap_or(true),
            },
        )
    });
    r.scalar("jsonb_insert(jsonb, _text, jsonb, bool?) jsonb", |c| {
        edited(
            c,
            c.array(1)?,
            Edit::Insert {
                value: c.jsonb(2)?,
                after: c.optional_bool(3).unwrap_or(false),
            },
        )
    });
    r.scalar("jsonb_assign(jsonb, jsonb, any...) jsonb nullable", assign);
    r.scalar(
        "json_object(_text, _text?) json; jsonb_object(_text, _text?) jsonb",
        object_of_texts,
    );
    r.scalar("jsonb_strip_nulls(jsonb) jsonb", |c| {
        Ok(strip_nulls(c.jsonb(0)?).into())
    });
    r.scalar("jsonb_pretty(jsonb) text", |c| {
        let mut out = String::new();
        write_pretty(c.jsonb(0)?, "\n", &mut out).map(|()| out.into())
    });
}

/// Converts JSON text to the function's result type.
pub(super) fn document(c: &Call, text: &str) -> Result<Datum> {
    if c.ret() == Type::Json {
        Ok(text.into())
    } else {
        Json::parse(text).map(Datum::from)
    }
}

/// An argument as JSON text.
pub(super) fn value(c: &Call, index: usize) -> String {
    to_json(&c.args[index], c.ty(index), c.env)
}

/// Two consecutive arguments as the text of an object member.
pub(super) fn member(c: &Call, index: usize) -> Result<Datum> {
    let is_scalar = !(c.args[index].is_null()
        || matches!(c.ty(index), Type::Json | Type::Jsonb | Type::Array(_))
        || c.ty(index).is_row());
    ensure!(
        is_scalar,
        INVALID_PARAMETER_VALUE,
        "key value must be scalar, not null, array, composite, or json"
    );
    let key = value(c, index);
    Ok(format!(
        "{} : {}",
        if key.starts_with('"') {
            key
        } else {
            quote(&key)
        },
        value(c, index + 1)
    )
    .into())
}

fn to_json(value: &Datum, ty: Type, env: &dyn Env) -> String {
    let is_bare = match value {
        Datum::Null => return "null".into(),
        Datum::Bool(flag) => return flag.to_string(),
        Datum::Jsonb(json) => return json.to_string(),
        Datum::Timestamp(micros) => {
            return quote(&format_timestamp(*micros, TimeZone::of(ty, env), true));
        }
        Datum::Date(days) => return quote(&format_date(*days)),
        _ if let (Some(element), Some(items)) = (ty.element(), value.as_array()) => {
            return array::nest(
                items,
                &array::dimensions(value, ty),
                ['[', ',', ']'],
                &|item| to_json(item, element, env),
            );
        }
        Datum::Record(fields) if ty.is_row() => {
            let members: Vec<_> = fields
                .iter()
                .map(|field| {
                    format!(
                        "{}:{}",
                        quote(&field.name),
                        to_json(&field.value, field.ty, env)
                    )
                })
                .collect();
            return format!("{{{}}}", members.join(","));
        }
        Datum::Float(number) => number.is_finite() && !ty.is_enum(),
        Datum::Numeric(number) => number.finite().is_some(),
        _ => ty.is_integer() || ty == Type::Json,
    };
    if is_bare {
        value.to_text(ty, env)
    } else {
        quote(&value.to_text(ty, env))
    }
}

/// Breaks the line after each item of the outermost container.
fn with_line_breaks(text: &str) -> Result<String> {
    Ok(match Shallow::parse(text)? {
        Shallow::Array(items) => {
            format!("[{}]", join(items.iter().map(|item| item.get()), ",\n ")?)
        }
        Shallow::Object(members) => {
            let members = members
                .iter()
                .map(|(key, value)| format!("{}:{value}", quote(key)));
            format!("{{{}}}", join(members, ",\n ")?)
        }
        _ => text.to_owned(),
    })
}

/// The text of a document without white space, with its strings converted and its members in order.
pub(super) fn compacted(
    text: &str,
    strips_nulls: bool,
    convert: &dyn Fn(&str) -> Result<String>,
    depth: usize,
) -> Result<String> {
    check_depth(depth)?;
    let child = |text: &str| compacted(text, strips_nulls, convert, depth + 1);
    Ok(match Shallow::parse(text)? {
        Shallow::Array(items) => {
            let items = items.iter().map(|item| child(item.get()));
            format!("[{}]", join(items.collect::<Result<Vec<_>>>()?, ",")?)
        }
        Shallow::Object(members) => {
            let members = members
                .iter()
                .filter(|(_, value)| !strips_nulls || value.get() != "null")
                .map(|(key, value)| Ok(format!("{}:{}", quote(key), child(value.get())?)));
            format!("{{{}}}", join(members.collect::<Result<Vec<_>>>()?, ",")?)
        }
        Shallow::String(text) => quote(&convert(&text)?),
        Shallow::Token(token) => token.to_owned(),
    })
}

/// Like `jsonb_set`, with a choice of what a NULL value means.
fn set_lax(c: &Call) -> Result<Datum> {
    if [0, 1, 3]
        .iter()
        .any(|index| c.args.get(*index).is_some_and(Datum::is_null))
    {
        return Ok(Datum::Null);
    }
    let create = c.optional_bool(3).unwrap_or(true);
    let treatment = c.args.get(4).map_or(Some("use_json_null"), Datum::as_str);
    let edit = match (c.jsonb(2).ok(), treatment) {
        (Some(value), Some(_)) => Edit::Set { value, create },
        (_, Some("use_json_null")) => Edit::Set {
            value: &Json::Null,
            create,
        },
        (_, Some("delete_key")) => Edit::Remove,
        (_, Some("return_target")) => return Ok(c.args[0].clone()),
        (_, Some("raise_exception")) => {
            return Err(error!(
                NULL_VALUE_NOT_ALLOWED,
                "JSON value must not be null"
            ));
        }
        _ => {
            return Err(error!(
                INVALID_PARAMETER_VALUE,
                "null_value_treatment must be \"delete_key\", \"return_target\", \
                 \"use_json_null\", or \"raise_exception\""
            ));
        }
    };
    edited(c, c.array(1)?, edit)
}

/// Rejects a document that could be stored but not parsed again.
fn checked(json: Json) -> Result<Datum> {
    check_depth(json.depth()).map(|()| json.into())
}

fn remove_keys(mut json: Json, keys: &[Datum]) -> Result<Datum> {
    let keys: std::collections::HashSet<_> = keys.iter().filter_map(Datum::as_str).collect();
    match &mut json {
        Json::Object(members) => members.retain(|(key, _)| !keys.contains(key.as_str())),
        Json::Array(items) => {
            items.retain(|item| !matches!(item, Json::String(text) if keys.contains(text.as_str())))
        }
        _ => return Err(error!(INVALID_PARAMETER_VALUE, "cannot delete from scalar")),
    }
    Ok(json.into())
}

#[derive(Clone, Copy)]
enum Edit<'a> {
    Remove,
    Set { value: &'a Json, create: bool },
    Insert { value: &'a Json, after: bool },
}

fn edited(c: &Call, path: &[Datum], edit: Edit) -> Result<Datum> {
    let mut json = c.jsonb(0)?.clone();
    ensure!(
        !json.is_scalar(),
        INVALID_PARAMETER_VALUE,
        "cannot modify a path in a scalar"
    );
    if json.depth() > 0 || matches!(edit, Edit::Set { create: true, .. } | Edit::Insert { .. }) {
        apply(&mut json, path, edit)?;
    }
    checked(json)
}

fn apply(json: &mut Json, path: &[Datum], edit: Edit) -> Result<()> {
    let Some((step, rest)) = path.split_first() else {
        return Ok(());
    };
    let step = step
        .as_str()
        .ok_or_else(|| error!(NULL_VALUE_NOT_ALLOWED, "path element is null"))?;
    match json {
        Json::Object(members) => match (
            members.binary_search_by_key(&(step.len(), step), |(key, _)| (key.len(), key)),
            rest,
            edit,
        ) {
            (Ok(at), [_, ..], _) => apply(&mut members[at].1, rest, edit)?,
            (Ok(at), [], Edit::Remove) => drop(members.remove(at)),
            (Ok(at), [], Edit::Set { value, .. }) => members[at].1 = value.clone(),
            (Ok(_), [], Edit::Insert { .. }) => {
                return Err(error!(
                    INVALID_PARAMETER_VALUE,
                    "cannot replace existing key"
                ));
            }
            (
                Err(at),
                [],
                Edit::Set {
                    value,
                    create: true,
                }
                | Edit::Insert { value, .. },
            ) => members.insert(at, (step.into(), value.clone())),
            (Err(_), ..) => {}
        },
        Json::Array(items) => {
            let index: i32 = step.parse().map_err(|_| {
                error!(
                    INVALID_TEXT_REPRESENTATION,
                    "path element is not an integer: \"{step}\""
                )
            })?;
            match (position(index.into(), items.len()), rest, edit) {
                (Some(at), [_, ..], _) => apply(&mut items[at], rest, edit)?,
                (Some(at), [], Edit::Remove) => drop(items.remove(at)),
                (Some(at), [], Edit::Set { value, .. }) => items[at] = value.clone(),
                (Some(at), [], Edit::Insert { value, after }) => {
                    items.insert(at + usize::from(after), value.clone())
                }
                (
                    None,
                    [],
                    Edit::Set {
                        value,
                        create: true,
                    }
                    | Edit::Insert { value, .. },
                ) => items.insert(if index < 0 { 0 } else { items.len() }, value.clone()),
                (None, ..) => {}
            }
        }
        _ => {}
    }
    Ok(())
}

/// `document[key]... = value`. Missing containers are created, and arrays are padded.
fn assign(c: &Call) -> Result<Datum> {
    check_depth(c.args.len())?;
    let mut document = c.jsonb(0).ok().cloned().unwrap_or(Json::Null);
    let mut target = &mut document;
    let mut is_new = c.args[0].is_null();
    for index in 2..c.args.len() {
        let step = c.output(index).ok_or_else(|| {
            error!(
                NULL_VALUE_NOT_ALLOWED,
                "jsonb subscript in assignment must not be null"
            )
        })?;
        if is_new {
            *target = if c.ty(index).is_integer() {
                Json::Array(Vec::new())
            } else {
                Json::Object(Vec::new())
            };
        }
        target = match target {
            Json::Object(members) => {
                let found =
                    members.binary_search_by_key(&(step.len(), &step), |(key, _)| (key.len(), key));
                is_new = found
                    .inspect_err(|at| members.insert(*at, (step.clone(), Json::Null)))
                    .is_err();
                &mut members[found.unwrap_or_else(|at| at)].1
            }
            Json::Array(items) => {
                let index: i32 = step.parse().map_err(|_| {
                    error!(
                        INVALID_TEXT_REPRESENTATION,
                        "path element is not an integer: \"{step}\""
                    )
                })?;
                let at = usize::try_from(index)
                    .ok()
                    .or(position(index.into(), items.len()));
                let at = at.ok_or_else(|| {
                    error!(
                        INVALID_PARAMETER_VALUE,
                        "path element is out of range: {index}"
                    )
                })?;
                check_size(at * size_of::<Json>())?;
                is_new = at >= items.len();
                items.resize(items.len().max(at + 1), Json::Null);
                &mut items[at]
            }
            _ => {
                return Err(error!(
                    INVALID_PARAMETER_VALUE,
                    "cannot replace existing key"
                ));
            }
        };
    }
    *target = c.jsonb(1).ok().cloned().unwrap_or(Json::Null);
    checked(document)
}

/// From alternating keys and values, or from an array of each.
fn object_of_texts(c: &Call) -> Result<Datum> {
    let first = c.array(0)?;
    let shape = array::dimensions(&c.args[0], c.ty(0));
    let pairs: Vec<_> = match (c.array(1), &shape[..]) {
        (Ok(values), [] | [_]) if values.len() == first.len() => first.iter().zip(values).collect(),
        (Err(_), [] | [_] | [_, array::Dimension { length: 2, .. }]) if first.len() % 2 == 0 => {
            first.chunks(2).map(|pair| (&pair[0], &pair[1])).collect()
        }
        _ => {
            return Err(error!(
                ARRAY_SUBSCRIPT_ERROR,
                "the arrays must hold one value for each key"
            ));
        }
    };
    ensure!(
        pairs.iter().all(|(key, _)| !key.is_null()),
        NULL_VALUE_NOT_ALLOWED,
        "null value not allowed for object key"
    );
    let members = pairs.iter().map(|(key, value)| {
        format!(
            "{} : {}",
            to_json(key, Type::Text, c.env),
            to_json(value, Type::Text, c.env)
        )
    });
    document(c, &format!("{{{}}}", join(members, ", ")?))
}

fn strip_nulls(json: &Json) -> Json {
    match json {
        Json::Array(items) => Json::Array(items.iter().map(strip_nulls).collect()),
        Json::Object(members) => Json::Object(
            members
                .iter()
                .filter(|(_, value)| *value != Json::Null)
                .map(|(key, value)| (key.clone(), strip_nulls(value)))
                .collect(),
        ),
        scalar => scalar.clone(),
    }
}

fn write_pretty(json: &Json, newline: &str, out: &mut String) -> Result<()> {
    let (open, entries, close): (_, Vec<_>, _) = match json {
        Json::Array(items) => (
            "[",
            items.iter().map(|item| (String::new(), item)).collect(),
            "]",
        ),
        Json::Object(members) => (
            "{",
            members
                .iter()
                .map(|(key, value)| (quote(key) + ": ", value))
                .collect(),
            "}",
        ),
        scalar => {
            out.push_str(&scalar.to_string());
            return Ok(());
        }
    };
    let indented = format!("{newline}    ");
    out.push_str(open);
    for (index, (label, value)) in entries.iter().enumerate() {
        out.extend([if index > 0 { "," } else { "" }, &indented, label]);
        write_pretty(value, &indented, out)?;
        check_size(out.len())?;
    }
    out.extend([newline, close]);
    Ok(())
}
