//! How a row is stored, as a hash or a JSON document, and the operations of `apply.lua` that store
//! it.

use super::catalog::{Column, Table};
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
enum Field<'a> {
    Absent,
    Unchanged,
    Value(Cow<'a, str>),
}

pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) args: ArgList,
}

impl Operation {
    /// Fails if the key is another client's.
    pub(super) fn delete() -> Operation {
        Operation::without_args("delete")
    }

    /// Deletes the key if it is the mirror's.
    pub(super) fn discard() -> Operation {
        Operation::without_args("discard")
    }

    /// Records that the row must be read from PostgreSQL.
    pub(super) fn defer() -> Operation {
        Operation::without_args("defer")
    }

    /// Sets the row aside, and deletes its key if that is the mirror's.
    pub(super) fn reject(cause: &str) -> Operation {
        Operation {
            name: "reject",
            args: ArgList::of(&[cause]),
        }
    }

    /// Defers all rejected rows of the key's partition.
    pub(super) fn retry() -> Operation {
        Operation::without_args("retry")
    }

    /// Sets one of the mirror's own keys.
    pub(super) fn record(value: &str) -> Operation {
        Operation {
            name: "record",
            args: ArgList::of(&[value]),
        }
    }

    fn without_args(name: &'static str) -> Operation {
        Operation {
            name,
            args: ArgList::default(),
        }
    }

    /// The other operations must pass on a full server.
    pub(super) fn stores_row(&self) -> bool {
        matches!(self.name, "hash" | "document" | "members" | "adopt")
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
    fn fields<'a>(self, table: &Table, row: &[Datum<'a>]) -> Vec<Field<'a>> {
        let field = |(column, datum): (&Column, &Datum<'a>)| match (self, *datum) {
            _ if !column.is_stored => Field::Absent,
            (_, Datum::Unchanged) => Field::Unchanged,
            (Format::Hash, Datum::Null) => Field::Absent,
            (Format::Hash, Datum::Text(text)) => Field::Value(text.into()),
            (Format::Json, Datum::Null) => Field::Value("null".into()),
            (Format::Json, Datum::Text(text)) => Field::Value(json_value(column, text)),
        };
        table.columns.iter().zip(row).map(field).collect()
    }

    pub(super) fn write(self, table: &Table, row: &[Datum<'_>]) -> Operation {
        let fields = &self.fields(table, row);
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
