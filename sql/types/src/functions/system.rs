//! Functions that describe the session and the catalog. Most are evaluated by [`Env::call`](crate::Env::call).

use super::registry::{Body, Registry};
use crate::{Datum, NO_TYPMOD, Type, sqlstate};

const SESSION_FUNCTIONS: &str = "
    current_database current_schema() name stable; current_schemas(bool) _name stable; version() text stable;
    current_setting(text, bool?) text stable; set_config(text, text, bool) text nullable volatile;
    pg_backend_pid() int4 stable; txid_current() int8 stable; pg_sleep(float8) void volatile;
    nextval currval(regclass) int8 volatile; setval(regclass, int8, bool?) int8 volatile; lastval() int8 volatile";

const CATALOG_FUNCTIONS: &str = "
    pg_table_is_visible pg_type_is_visible pg_function_is_visible pg_collation_is_visible(oid) bool stable;
    pg_get_userbyid(oid) name stable; pg_get_expr(text, oid, bool?) text stable;
    pg_get_indexdef(oid) text stable; pg_get_indexdef(oid, int4, bool) text stable;
    pg_get_constraintdef pg_get_triggerdef pg_get_ruledef(oid, bool?) text stable; pg_get_viewdef(T, bool?) text stable for oid text;
    pg_get_statisticsobjdef_columns pg_get_partkeydef pg_get_function_result pg_get_function_arguments(oid) text stable;
    pg_get_serial_sequence(text, text) text stable; pg_relation_is_publishable(regclass) bool stable;
    obj_description(oid, name?) text stable; shobj_description(oid, name) text stable; col_description(oid, int4) text stable;
    to_regclass(text) regclass stable; to_regnamespace(text) regnamespace stable;
    has_table_privilege(T, text) bool stable for oid text; pg_table_size(regclass) int8 stable";

/// PostgreSQL functions that get 0A000 instead of "does not exist". A trailing underscore stands for a family.
const UNSUPPORTED: &str = "acosd acosh array_ asind asinh atan2d atand atanh bit_count convert corr cosd cotd covar_ current_query \
    current_time daterange enum_ factorial get_bit has_ hashtext inet_ int4range int8range json_ jsonb_ lo_ min_scale mode normalize numrange \
    overlaps parse_ident percentile_ pg_ phraseto_tsquery plainto_tsquery point range_ regexp_ regr_ set_bit set_byte setseed setweight sha224 \
    sha384 sind tand timeofday to_ trim_array ts_ tsrange tstzrange txid_ unistr websearch_to_tsquery xmlagg xpath \
    xml_ is_normalized row_security_active similar_escape";

/// PostgreSQL's number for UTF-8, the only encoding of a database.
const UTF8: i64 = 6;

pub(super) fn is_unsupported(name: &str) -> bool {
    Type::from_name(name).is_some()
        || UNSUPPORTED.split(' ').any(|known| if known.ends_with('_') { name.starts_with(known) } else { name == known })
}

pub(super) fn register(r: &mut Registry) {
    r.scalar(SESSION_FUNCTIONS, |c| c.env.call(c.function.name, c.args));
    r.scalar(CATALOG_FUNCTIONS, |c| c.env.call(c.function.name, c.args));
    r.add("has_table_privilege(any, any, text) bool", Body::Unsupported);
    r.scalar("current_user session_user current_role user() name stable", |c| c.env.call("current_user", &[]));
    r.scalar("current_catalog() name stable", |c| c.env.call("current_database", &[]));
    // Only a partition has ancestors, and tables cannot be partitioned.
    r.set("pg_partition_ancestors(regclass) relid:regclass stable", |_| Ok(super::single_column([])));
    r.scalar("pg_typeof(any) regtype nullable", |c| Ok(c.ty(0).oid().into()));
    r.scalar("format_type(oid, int4) text nullable", |c| Ok(c.optional_int(0).map(|oid| format_type(oid, c.optional_int(1))).into()));
    r.scalar("to_regtype(text) regtype", |c| match Type::parse(c.text(0)?) {
        Err(error) if error.code == sqlstate::UNDEFINED_OBJECT => Ok(Datum::Null),
        parsed => Ok(parsed?.0.oid().into()),
    });
    r.scalar("pg_encoding_to_char(int4) name", |c| match c.int(0)? {
        UTF8 => Ok("UTF8".into()),
        other => Err(crate::Error::unsupported(format_args!("encoding {other}"))),
    });
    r.scalar("pg_size_pretty(int8) text", |c| Ok(pretty_size(c.int(0)?).into()));
    r.scalar("gen_random_uuid() uuid volatile", |_| Ok(Datum::Uuid(uuid::Uuid::new_v4().into_bytes())));
}

fn format_type(oid: i64, typmod: Option<i64>) -> String {
    match (Type::from_oid(oid as u32), typmod) {
        (Some(ty), Some(typmod)) => ty.format(typmod.try_into().unwrap_or(NO_TYPMOD)),
        (Some(ty), None) => ty.to_string(),
        (None, _) => if oid == 0 { "-" } else { "???" }.into(),
    }
}

/// Uses the first unit in which the rounded size is below 10240.
fn pretty_size(bytes: i64) -> String {
    let in_unit = |power: usize| (bytes.unsigned_abs() + (1 << (10 * power)) / 2) >> (10 * power);
    let power = (0..5).find(|&power| in_unit(power) < 10_240).unwrap_or(5);
    format!("{} {}", in_unit(power) as i64 * bytes.signum(), ["bytes", "kB", "MB", "GB", "TB", "PB"][power])
}
