//! Functions that turn JSON objects into rows.

use std::collections::HashMap;

use super::registry::Registry;
use super::{Call, Rows, single_column};
use crate::array::DIMENSIONS_MAX;
use crate::error::{ensure, error};
use crate::json::Shallow;
use crate::{Datum, Env, Result, Type};

pub(super) fn register(r: &mut Registry) {
    // The binder takes the result type of those that return `record` from the column definition
    // list.
    r.scalar(
        "json_to_record(json) record stable; jsonb_to_record(jsonb) record stable;
        json_populate_record(anyelement, json) anyelement nullable stable; \
         jsonb_populate_record(anyelement, jsonb) anyelement nullable stable",
        |c| input(c)?.map_or(Ok(base(c).clone()), |text| row(c, &text)),
    );
    r.set(
        "json_to_recordset(json) record stable; jsonb_to_recordset(jsonb) record stable;
        json_populate_recordset(anyelement, json) anyelement nullable stable; \
         jsonb_populate_recordset(anyelement, jsonb) anyelement nullable stable",
        rows,
    );
    // PostgreSQL ignores the last argument.
    r.scalar(
        "json_populate_record(anyelement, json, bool) anyelement nullable stable",
        |c| input(c)?.map_or(Ok(base(c).clone()), |text| row(c, &text)),
    );
    r.set(
        "json_populate_recordset(anyelement, json, bool) anyelement nullable stable",
        rows,
    );
}

fn input(c: &Call) -> Result<Option<String>> {
    ensure!(
        c.ret() != Type::Record,
        FEATURE_NOT_SUPPORTED,
        "could not determine row type for result of {}",
        c.function.name
    );
    ensure!(
        c.ret().is_row(),
        DATATYPE_MISMATCH,
        "first argument of {} must be a row type",
        c.function.name
    );
    Ok(c.output(usize::from(c.args.len() > 1)))
}

/// Supplies the fields that an object lacks.
fn base<'a>(c: &Call<'a>) -> &'a Datum {
    if c.args.len() > 1 {
        &c.args[0]
    } else {
        &Datum::Null
    }
}

fn rows(c: &Call) -> Result<Rows> {
    let Some(text) = input(c)? else {
        return Ok(single_column([]));
    };
    let Shallow::Array(items) = Shallow::parse(&text)? else {
        return Err(error!(
            INVALID_PARAMETER_VALUE,
            "cannot call {} on a non-array", c.function.name
        ));
    };
    Datum::collect(items.iter().map(|item| row(c, item.get()))).map(super::array::unnest)
}

fn row(c: &Call, text: &str) -> Result<Datum> {
    ensure!(
        text.trim_start().starts_with('{'),
        INVALID_PARAMETER_VALUE,
        "cannot call {} on a value that is not an object",
        c.function.name
    );
    let row = convert(text, c.ret(), base(c), 0, c.env)?;
    if c.ret().has_domain() {
        c.env.call("domain_check", &[row, c.ret().oid().into()])
    } else {
        Ok(row)
    }
}

impl Datum {
    /// Converts JSON as `json_populate_record` converts a member of an object.
    pub fn from_json(json: &str, ty: Type, env: &dyn Env) -> Result<Datum> {
        convert(json, ty.base(), &Datum::Null, 0, env)
    }

    /// The name of a member that [`Self::from_json`] drops, because a composite value has no such
    /// field or gets it twice.
    /// The conversion must have succeeded, which limits the depth of the JSON.
    pub fn dropped_json_member(json: &str, ty: Type) -> Result<Option<String>> {
        let ty = ty.base();
        let element = if let Type::Array(element) = ty {
            element.base()
        } else {
            ty
        };
        if !element.is_composite() {
            return Ok(None);
        }
        let nested: Vec<_> = match (Shallow::parse(json)?, ty.attributes()) {
            (Shallow::Object(members), Some(attributes)) => {
                let mut unused: HashMap<_, _> = attributes
                    .map(|attribute| (attribute.name, attribute.ty))
                    .collect();
                let mut nested = Vec::new();
                for (name, value) in members {
                    let Some(field_type) = unused.remove(name.as_str()) else {
                        return Ok(Some(name));
                    };
                    nested.push((value, field_type));
                }
                nested
            }
            (Shallow::Array(items), None) => items
                .into_iter()
                .map(|item| {
                    (
                        item,
                        if item.get().starts_with('[') {
                            ty
                        } else {
                            element
                        },
                    )
                })
                .collect(),
            _ => return Ok(None),
        };
        nested
            .into_iter()
            .find_map(|(value, ty)| Self::dropped_json_member(value.get(), ty).transpose())
            .transpose()
    }
}

/// `dimensions` counts the enclosing arrays of the same value.
fn convert(text: &str, ty: Type, base: &Datum, dimensions: usize, env: &dyn Env) -> Result<Datum> {
    ensure!(
        dimensions < DIMENSIONS_MAX,
        PROGRAM_LIMIT_EXCEEDED,
        "number of array dimensions exceeds the maximum allowed ({DIMENSIONS_MAX})"
    );
    match (Shallow::parse(text)?, ty.attributes()) {
        _ if text.trim() == "null" => Ok(Datum::Null),
        _ if matches!(ty, Type::Json | Type::Jsonb) => Datum::from_text(text, ty, env),
        (Shallow::Object(members), _) if ty == Type::Hstore => {
            let pair = |(key, value): (String, &serde_json::value::RawValue)| {
                Ok((
                    key,
                    convert(value.get(), Type::Text, &Datum::Null, 0, env)?
                        .as_str()
                        .map(str::to_owned),
                ))
            };
            members
                .into_iter()
                .map(pair)
                .collect::<Result<Vec<_>>>()
                .map(crate::hstore::build)
        }
        (Shallow::Object(members), Some(attributes)) => {
            let members = HashMap::<_, _>::from_iter(members);
            let values = attributes.enumerate().map(|(position, attribute)| {
                let old = base
                    .fields()
                    .get(position)
                    .map_or(&Datum::Null, |field| &field.value);
                let Some(text) = members.get(&*attribute.name) else {
                    return Ok(old.clone());
                };
                convert(text.get(), attribute.ty.base(), old, 0, env)?.apply_typmod(
                    attribute.ty,
                    attribute.typmod,
                    false,
                )
            });
            Ok(ty.compose(values.collect::<Result<Vec<_>>>()?))
        }
        (Shallow::Array(items), _) if let Type::Array(element) = ty => {
            let is_nested = !matches!(element, Type::Json | Type::Jsonb)
                && items
                    .first()
                    .is_some_and(|first| first.get().starts_with('['));
            let (ty, dimensions) = if is_nested {
                (ty, dimensions + 1)
            } else {
                (*element, 0)
            };
            let values = Datum::collect(
                items
                    .iter()
                    .map(|item| convert(item.get(), ty, &Datum::Null, dimensions, env)),
            )?;
            if is_nested {
                Datum::stack(values.as_array().unwrap_or_default())
            } else {
                Ok(values)
            }
        }
        _ => Datum::from_text(
            &serde_json::from_str::<String>(text).unwrap_or_else(|_| text.to_owned()),
            ty,
            env,
        ),
    }
}
