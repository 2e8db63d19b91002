//! The JSON Lines format of COPY: an object per row, with a member per column. Values convert as in `to_json` and `json_populate_record`.

use std::collections::HashMap;
use std::fmt;

use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use sql_types::{Datum, Env, Error, Function, Result, resolve_function, sqlstate};

use super::Layout;

/// The position of each column, by its name and by its name in lower case.
pub(super) struct Members {
    exact: HashMap<String, usize>,
    folded: HashMap<String, usize>,
}

impl Members {
    pub(super) fn new(layout: &Layout) -> Self {
        let exact: HashMap<_, _> = layout.columns.iter().enumerate().map(|(position, column)| (column.name.clone(), position)).collect();
        Self { folded: exact.iter().map(|(name, position)| (name.to_lowercase(), *position)).collect(), exact }
    }

    /// The JSON text of each column that a line has.
    pub(super) fn split<'a>(&self, line: &'a str) -> Result<Vec<Option<&'a str>>> {
        let mut parser = serde_json::Deserializer::from_str(line);
        let members = parser.deserialize_map(self).and_then(|members| parser.end().map(|()| members));
        let invalid = |message: String| Error::new(sqlstate::BAD_COPY_FILE_FORMAT, message);
        match members.map_err(|cause| invalid("the line is not a JSON object".into()).with_detail(cause.to_string()))? {
            (members, None) => Ok(members),
            (_, Some(name)) => Err(invalid(format!("member {name:?} differs from the name of a column only in case"))),
        }
    }
}

impl<'de> Visitor<'de> for &Members {
    /// The members, and the name of an ignored one that was probably meant for a missing column.
    type Value = (Vec<Option<&'de str>>, Option<String>);

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let (mut members, mut similar) = (vec![None; self.exact.len()], Vec::new());
        while let Some(name) = map.next_key::<String>()? {
            match self.exact.get(&name) {
                Some(position) => members[*position] = Some(map.next_value::<&RawValue>()?.get()),
                None => {
                    map.next_value::<IgnoredAny>()?;
                    similar.extend(self.folded.get(&name.to_lowercase()).map(|position| (*position, name)));
                }
            }
        }
        let misspelled = similar.into_iter().find(|(position, _)| members[*position].is_none());
        Ok((members, misspelled.map(|(_, name)| name)))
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
            out.extend(json.as_str().unwrap_or("null").bytes().map(|byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { byte }));
        }
        out.extend_from_slice(b"}\n");
        Ok(())
    }
}
