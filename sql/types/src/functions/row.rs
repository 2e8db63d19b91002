//! Functions on rows, enums and domains.

use super::Call;
use super::registry::Registry;
use crate::error::{ensure, error};
use crate::limits::check_size;
use crate::{Datum, Field, Result};

const MAX_ROW_DEPTH: u32 = 8;

pub(super) fn register(r: &mut Registry) {
    r.scalar("row(any?...) record nullable", |c| {
        let field = |(index, value): (usize, &Datum)| Field {
            name: format!("f{}", index + 1).into(),
            ty: c.ty(index),
            value: value.clone(),
        };
        Datum::record(c.args.iter().enumerate().map(field))
    });
    // The binder sets the result types of these two.
    r.scalar("record_field(record, int4) unknown", |c| {
        match c.args[0].fields().get(c.int(1)? as usize) {
            Some(field) if field.ty == c.ret() => Ok(field.value.clone()),
            _ => Err(error!(
                DATATYPE_MISMATCH,
                "a row does not have the expected fields"
            )),
        }
    });
    r.scalar("domain_check(any, oid) unknown nullable", |c| {
        c.env.call(
            "domain_check",
            &[c.args[0].clone(), c.args[1].clone(), c.ty(0).oid().into()],
        )
    });
    r.scalar("enum_first(anyenum) anyenum nullable stable", |c| {
        extreme(c, values(c).next())
    });
    r.scalar("enum_last(anyenum) anyenum nullable stable", |c| {
        extreme(c, values(c).last())
    });
    r.scalar(
        "enum_range(anyenum, anyenum?) anyarray nullable stable",
        |c| {
            let is_within = |value: &Datum| {
                if let [first, last] = c.args {
                    (first.is_null() || first <= value) && value <= last
                } else {
                    true
                }
            };
            Ok(Datum::Array(values(c).filter(is_within).collect()))
        },
    );
}

fn values(c: &Call) -> impl Iterator<Item = Datum> {
    let labels = c.ty(0).labels().unwrap_or_default();
    (0..labels.len()).map(move |position| Datum::Float(labels[position].1))
}

fn extreme(c: &Call, value: Option<Datum>) -> Result<Datum> {
    value.ok_or_else(|| {
        error!(
            OBJECT_NOT_IN_PREREQUISITE_STATE,
            "enum {} contains no values",
            c.ty(0)
        )
    })
}

impl Datum {
    /// Builds a row value. Nesting is limited, because each level doubles the quotes in the text
    /// format.
    pub fn record(fields: impl IntoIterator<Item = Field>) -> Result<Datum> {
        let record = Datum::Record(fields.into_iter().collect());
        let depth = depth(&record);
        ensure!(
            depth <= MAX_ROW_DEPTH,
            STATEMENT_TOO_COMPLEX,
            "row value is nested more than {MAX_ROW_DEPTH} levels deep"
        );
        check_size(record.memory_size() << (depth - 1)).map(|()| record)
    }
}

fn depth(value: &Datum) -> u32 {
    match (value.as_array(), value) {
        (Some(items), _) => 1 + items.iter().map(depth).max().unwrap_or(0),
        (None, Datum::Record(fields)) => {
            1 + fields
                .iter()
                .map(|field| depth(&field.value))
                .max()
                .unwrap_or(0)
        }
        _ => 0,
    }
}
