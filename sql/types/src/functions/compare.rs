//! Comparison operators and functions.

use std::cmp::Ordering;

use super::registry::{Body, Registry};

const SIGNATURES: &[&str] = &[
    "(int4, T) bool for int4 int8 int2",
    "(int8, T) bool for int4 int8 int2",
    "(int2, T) bool for int4 int8 int2",
    "(text, T) bool for text name",
    "(name, T) bool for text name",
    "(float4, T) bool for float4 float8",
    "(float8, T) bool for float4 float8",
    "(T, T) bool for bool numeric bpchar char bytea date time timestamp timestamptz interval uuid \
     jsonb oid record inet citext tsvector tsquery",
    "(T, T) bool for bit varbit hstore timetz money macaddr macaddr8",
    "(T, T) bool in:ltree for ltree",
    "(T, T) bool in:vector for vector",
    "(anymultirange, anymultirange) bool",
    "(anyenum, anyenum) bool",
    "(anyrange, anyrange) bool",
    "(anyarray, anyarray) bool ordered",
];

pub(super) fn register(r: &mut Registry) {
    let mut operator = |symbol, test| {
        SIGNATURES
            .iter()
            .for_each(|signature| r.add_named(symbol, signature, Body::Comparison(test)))
    };
    operator("=", Ordering::is_eq);
    operator("<>", Ordering::is_ne);
    operator("<", Ordering::is_lt);
    operator("<=", Ordering::is_le);
    operator(">", Ordering::is_gt);
    operator(">=", Ordering::is_ge);

    // Of equal values, such as 1.0 and 1.00, the first is returned.
    r.scalar(
        "greatest(anycompatible...) anycompatible nullable ordered",
        |c| {
            Ok(c.args
                .iter()
                .rev()
                .filter(|arg| !arg.is_null())
                .max()
                .cloned()
                .into())
        },
    );
    r.scalar(
        "least(anycompatible...) anycompatible nullable ordered",
        |c| Ok(c.args.iter().min().cloned().into()),
    );
    r.scalar("num_nulls(any...) int4 nullable", |c| {
        Ok((c.args.iter().filter(|arg| arg.is_null()).count() as i64).into())
    });
    r.scalar("num_nonnulls(any...) int4 nullable", |c| {
        Ok((c.args.iter().filter(|arg| !arg.is_null()).count() as i64).into())
    });
}
