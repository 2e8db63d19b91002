//! The functions behind some operators, by which `CREATE AGGREGATE` names them.

use super::registry::Registry;
use super::{Call, resolve_operator};
use crate::{Datum, Result};

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "textcat(text, text) text; byteacat(bytea, bytea) bytea; jsonb_concat(jsonb, jsonb) jsonb;
        tsvector_concat(tsvector, tsvector) tsvector; tsquery_or(tsquery, tsquery) tsquery",
        |c| apply("||", c),
    );
    r.scalar("tsquery_and(tsquery, tsquery) tsquery", |c| apply("&&", c));
    r.scalar(
        "int4pl(int4, int4) int4; int8pl(int8, int8) int8; float8pl(float8, float8) float8;
        numeric_add(numeric, numeric) numeric; interval_pl(interval, interval) interval",
        |c| apply("+", c),
    );
    r.scalar(
        "int4mi(int4, int4) int4; int8mi(int8, int8) int8; float8mi(float8, float8) float8;
        numeric_sub(numeric, numeric) numeric; interval_mi(interval, interval) interval",
        |c| apply("-", c),
    );
    r.scalar(
        "int4mul(int4, int4) int4; int8mul(int8, int8) int8; float8mul(float8, float8) float8;
        numeric_mul(numeric, numeric) numeric",
        |c| apply("*", c),
    );
}

fn apply(symbol: &str, c: &Call) -> Result<Datum> {
    resolve_operator(symbol, &c.function.args)?.call(c.args, c.env)
}
