//! How a row is stored, as a hash or a JSON document, and the operations of `apply.lua` that store
//! it.

use super::catalog::{Column, Table};
use crate::corewheel::resp::Reply;
use crate::postgres::pgoutput::Datum;
use std::borrow::Cow;
use wire::ArgList;

/// The longest number in a Corewheel document.
const NUMBER_CHARS_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(super) enum Format {
    Hash,
    Json,
}

/// A column's value in its stored form.
#[derive(PartialEq)]
pub(super) enum Field<'a> {
    Absent,
    Unchanged,
    Value(Cow<'a, str>),
}

pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) args: ArgList,
}

impl Operation {
    pub(super) const DELETE: &str = "delete";

    pub(super) fn delete() -> Operation {
        Operation {
            name: Operation::DELETE,
            args: ArgList::default(),
        }
    }

    /// Records the key as the mirror's if it holds a row with this primary key.
    pub(super) fn adopt(table: &Table, primary_key: &[String]) -> Operation {
        let mut args = ArgList::default();
        for (index, value) in table.primary_key.iter().zip(primary_key) {
            let name = &table.columns[*index].name;
            args.push(name);
            args.push(json_path(name));
            args.push(value);
        }
        Operation {
            name: "adopt",
            args,
        }
    }
}

impl Format {
    pub(super) fn fields<'a>(self, table: &Table, row: &[Datum<'a>]) -> Vec<Field<'a>> {
        let field = |(column, datum): (&Column, &Datum<'a>)| match (self, *datum) {
            (_, Datum::Unchanged) => Field::Unchanged,
            (Format::Hash, Datum::Null) => Field::Absent,
            (Format::Hash, Datum::Text(text)) => Field::Value(text.into()),
            (Format::Json, Datum::Null) => Field::Value("null".into()),
            (Format::Json, Datum::Text(text)) => Field::Value(json_value(column, text)),
        };
        table.columns.iter().zip(row).map(field).collect()
    }

    pub(super) fn write(self, table: &Table, fields: &[Field<'_>]) -> Operation {
        let named = || {
            table
                .columns
                .iter()
                .map(|column| column.name.as_str())
                .zip(fields)
        };
        let values = named().filter_map(|(name, field)| {
            if let Field::Value(value) = field {
                Some((name, &**value))
            } else {
                None
            }
        });
        let mut args = ArgList::default();
        let name = match self {
            Format::Hash => {
                let unchanged = named().filter(|(_, field)| **field == Field::Unchanged);
                args.push(unchanged.clone().count().to_string());
                unchanged.for_each(|(name, _)| args.push(name));
                values
                    .flat_map(|(name, value)| [name, value])
                    .for_each(|text| args.push(text));
                "hash"
            }
            Format::Json if fields.contains(&Field::Unchanged) => {
                for (name, value) in values {
                    args.push(json_path(name));
                    args.push(value);
                }
                "members"
            }
            Format::Json => {
                let members: Vec<_> = values
                    .map(|(name, value)| format!("{}:{value}", json_string(name)))
                    .collect();
                args.push(format!("{{{}}}", members.join(",")));
                "document"
            }
        };
        Operation { name, args }
    }

    /// The request for one stored field.
    pub(super) fn read(self, key: &str, column: &Column) -> ArgList {
        match self {
            Format::Hash => ArgList::of(&["HGET", key, &column.name]),
            Format::Json => ArgList::of(&["JSON.GET", key, &json_path(&column.name)]),
        }
    }

    /// The field in the reply to [`Format::read`], if it exists.
    pub(super) fn parse(self, reply: &Reply) -> Option<Field<'static>> {
        let value = match self {
            Format::Hash => Some(reply.text()).filter(|_| *reply != Reply::Null),
            Format::Json => reply
                .text()
                .strip_prefix('[')?
                .strip_suffix(']')
                .filter(|value| !value.is_empty()),
        };
        value.map(|value| Field::Value(value.to_owned().into()))
    }
}

fn json_value<'a>(column: &Column, text: &'a str) -> Cow<'a, str> {
    let is_number = || text.len() <= NUMBER_CHARS_MAX && text.parse().is_ok_and(f64::is_finite);
    match column.output_function.as_str() {
        "boolout" => if text == "t" { "true" } else { "false" }.into(),
        "int2out" | "int4out" | "int8out" | "json_out" | "jsonb_out" => text.into(),
        "float4out" | "float8out" | "numeric_out" if is_number() => text.into(),
        _ => json_string(text).into(),
    }
}

fn json_path(name: &str) -> String {
    format!("$[{}]", json_string(name))
}

fn json_string(text: &str) -> String {
    serde_json::to_string(text).expect("any string is valid JSON")
}
