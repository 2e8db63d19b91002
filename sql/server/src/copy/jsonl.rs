//! The JSON Lines format of COPY: an object per row, with a member per column. Values convert as in
//! `to_json` and `json_populate_record`.

use std::collections::HashMap;
use std::fmt;

use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use sql_types::{Datum, Env, Error, Function, Result, Type, resolve_function, sqlstate};

use super::{Layout, extra_data};

/// The position of each column, by its name and by its name in lower case.
pub(super) struct Members {
    exact: HashMap<String, usize>,
    folded: HashMap<String, usize>,
    ignores_extra: bool,
}

/// The members of a line.
pub(super) struct Line<'a> {
    /// The JSON text of each column.
    values: Vec<Option<&'a str>>,
    /// The first member that belongs to no column.
    extra: Option<String>,
    /// One of those that was probably meant for a missing column.
    misspelled: Option<String>,
    /// The first member that replaces the value of an earlier one.
    repeated: Option<String>,
}

impl Members {
    pub(super) fn new(layout: &Layout) -> Self {
        let exact: HashMap<_, _> = layout
            .columns
            .iter()
            .enumerate()
            .map(|(position, column)| (column.name.clone(), position))
            .collect();
        let folded = exact
            .iter()
            .map(|(name, position)| (name.to_lowercase(), *position))
            .collect();
        Self {
            exact,
            folded,
            ignores_extra: layout.ignores_extra_columns,
        }
    }

    /// The JSON text of each column that a line has.
    pub(super) fn split<'a>(&self, line: &'a str) -> Result<Vec<Option<&'a str>>> {
        let mut parser = serde_json::Deserializer::from_str(line);
        let members = parser
            .deserialize_map(self)
            .and_then(|members| parser.end().map(|()| members));
        let invalid = |message: String| Error::new(sqlstate::BAD_COPY_FILE_FORMAT, message);
        match members.map_err(|cause| {
            invalid("the line is not a JSON object".into()).with_detail(cause.to_string())
        })? {
            Line {
                misspelled: Some(name),
                ..
            } => Err(invalid(format!(
                "member {name:?} differs from the name of a column only in case"
            ))),
            Line { values, .. } if self.ignores_extra => Ok(values),
            Line {
                extra: Some(name), ..
            } => Err(extra_data(format!(
                "member {name:?} is not among the copied columns"
            ))),
            Line {
                repeated: Some(name),
                ..
            } => Err(extra_data(format!("member {name:?} has a second value"))),
            Line { values, .. } => Ok(values),
        }
    }

    pub(super) fn convert(&self, json: &str, ty: Type, env: &dyn Env) -> Result<Datum> {
        let value = Datum::from_json(json, ty, env)?;
        if !self.ignores_extra
            && let Some(name) = Datum::dropped_json_member(json, ty)?
        {
            return Err(extra_data(format!(
                "member {name:?} is repeated, or is not a field of the composite type"
            )));
        }
        Ok(value)
    }
}

impl<'de> Visitor<'de> for &Members {
    type Value = Line<'de>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut line = Line {
            values: vec![None; self.exact.len()],
            extra: None,
            misspelled: None,
            repeated: None,
        };
        let mut similar = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            match self.exact.get(&name) {
                Some(position) => {
                    let value = map.next_value::<&RawValue>()?.get();
                    if line.values[*position]
                        .replace(value)
                        .is_some_and(|earlier| earlier != value)
                    {
                        line.repeated.get_or_insert(name);
                    }
                }
                None => {
                    map.next_value::<IgnoredAny>()?;
                    line.extra.get_or_insert_with(|| name.clone());
                    similar.extend(
                        self.folded
                            .get(&name.to_lowercase())
                            .map(|position| (*position, name)),
                    );
                }
            }
        }
        line.misspelled = similar
            .into_iter()
            .find(|(position, _)| line.values[*position].is_none())
            .map(|(_, name)| name);
        Ok(line)
    }
}

/// Each column's quoted name, and the function that converts it.
pub(crate) struct Writer(Vec<(String, Function)>);

impl Writer {
    pub(super) fn new(layout: &Layout) -> Result<Self> {
        let columns = layout.columns.iter().map(|column| {
            let convert = resolve_function("to_json", &[column.ty])?;
            Ok((serde_json::Value::from(&*column.name).to_string(), convert))
        });
        columns.collect::<Result<_>>().map(Self)
    }

    pub(super) fn write(&self, row: &[Datum], env: &dyn Env, out: &mut Vec<u8>) -> Result<()> {
        out.push(b'{');
        for (index, (value, (name, convert))) in row.iter().zip(&self.0).enumerate() {
            let json = convert.call(std::slice::from_ref(value), env)?;
            out.extend((index > 0).then_some(b','));
            out.extend_from_slice(name.as_bytes());
            out.push(b':');
            // A `json` value can have line breaks between its tokens.
            out.extend(json.as_str().unwrap_or("null").bytes().map(|byte| {
                if matches!(byte, b'\n' | b'\r') {
                    b' '
                } else {
                    byte
                }
            }));
        }
        out.extend_from_slice(b"}\n");
        Ok(())
    }
}
