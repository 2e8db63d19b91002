//! Functions that describe the session and the catalog. Most are evaluated by
//! [`Env::call`](crate::Env::call).

use super::Call;
use super::registry::{Body, Registry};
use crate::{Datum, NO_TYPMOD, Result, Type};

const SESSION_FUNCTIONS: &str = "
    current_database current_schema session_user() name stable; current_schemas(bool) _name \
    stable; version current_query() text stable;
    current_setting(text, bool?) text stable; set_config(text, text, bool) text nullable volatile;
    pg_backend_pid pg_trigger_depth() int4 stable; txid_current() int8 volatile; pg_sleep(float8) \
    void volatile;
    nextval currval(regclass) int8 volatile; setval(regclass, int8, bool?) int8 volatile; \
    lastval() int8 volatile;
    pg_notify(text, text) void nullable volatile; pg_my_temp_schema() oid stable; \
    pg_is_other_temp_schema(oid) bool stable;
    pg_cancel_backend(int4) bool volatile; pg_terminate_backend(int4, int8?) bool volatile; \
    pg_advisory_unlock_all() void volatile;
    pg_postmaster_start_time() timestamptz stable; inet_client_addr() inet stable; \
    inet_client_port() int4 stable;
    pg_has_role(T, text) bool stable for name oid; pg_has_role(name, T, text) bool stable for name \
    oid;
    pg_has_role(oid, T, text) bool stable for name oid; row_security_active(regclass) bool stable; \
    pg_row_table(bytea) oid stable";
const STATISTICS_FUNCTIONS: &str = "
    pg_stat_statements_reset(oid?, oid?, int8?) void volatile in:pg_stat_statements; \
    pg_index_advice_reset() void volatile;
    pg_stat_get_catalog_visits() int8 volatile; pg_accept_split_transactions() bool volatile";
const ADVISORY_LOCKS: [(&str, [&str; 2]); 2] = [
    (
        "pg_advisory_lock pg_advisory_lock_shared pg_advisory_xact_lock \
         pg_advisory_xact_lock_shared",
        ["(int8) void volatile", "(int4, int4) void volatile"],
    ),
    (
        "pg_try_advisory_lock pg_try_advisory_lock_shared pg_try_advisory_xact_lock \
         pg_try_advisory_xact_lock_shared pg_advisory_unlock
        pg_advisory_unlock_shared",
        ["(int8) bool volatile", "(int4, int4) bool volatile"],
    ),
];
const CATALOG_FUNCTIONS: &str = "
    pg_table_is_visible pg_type_is_visible pg_function_is_visible pg_collation_is_visible \
    pg_opclass_is_visible(oid) bool stable;
    pg_get_userbyid(oid) name stable; pg_get_expr(text, oid, bool?) text stable;
    pg_get_indexdef(oid) text stable; pg_get_indexdef(oid, int4, bool) text stable;
    pg_get_constraintdef pg_get_triggerdef pg_get_ruledef(oid, bool?) text stable; \
    pg_get_viewdef(T, bool?) text stable for oid text; 
    pg_get_statisticsobjdef pg_get_statisticsobjdef_columns pg_get_partkeydef \
    pg_get_partition_constraintdef pg_get_functiondef
    pg_get_function_result pg_get_function_arguments pg_get_function_identity_arguments \
    pg_get_function_sqlbody(oid) text stable;
    pg_get_serial_sequence(text, text) text stable; pg_relation_is_publishable(regclass) bool \
    stable;
    obj_description(oid, name?) text stable; shobj_description(oid, name) text stable; \
    col_description(oid, int4) text stable;
    to_regclass(text) regclass stable; to_regnamespace(text) regnamespace stable; to_regtype(text) \
    regtype stable;
    to_regproc(text) regproc stable; to_regprocedure(text) regprocedure stable; to_regrole(text) \
    regrole stable;
    pg_table_size pg_total_relation_size pg_indexes_size(regclass) int8 stable; \
    pg_relation_size(regclass, text?) int8 stable;
    pg_partition_root(regclass) regclass stable; acldefault(char, oid) _text stable;
    pg_database_size(T) int8 stable for oid name; pg_get_function_arg_default(oid, int4) text \
    stable;
    pg_relation_is_updatable(regclass, bool) int4 stable; pg_index_column_has_property(regclass, \
    int4, text) bool stable";
/// Each takes an optional user, an object and a list of privileges.
const PRIVILEGE_FUNCTIONS: &str =
    "has_table_privilege has_any_column_privilege has_sequence_privilege has_schema_privilege
    has_database_privilege has_function_privilege has_type_privilege";

pub(super) const PRIVILEGE_SIGNATURES: [&str; 3] = [
    "(T, text) bool stable for oid text",
    "(name, T, text) bool stable for oid text",
    "(oid, T, text) bool stable for oid text",
];

/// PostgreSQL functions that get 0A000 instead of "does not exist". A trailing underscore stands
/// for a family.
const UNSUPPORTED: &str = "array_ convert has_ inet_ json_ jsonb_ lo_ pg_ point range_ \
    to_ ts_ txid_ xmlagg xpath xml_ similar_escape";

pub(super) fn is_unsupported(name: &str) -> bool {
    Type::from_name(name).is_some()
        || UNSUPPORTED.split(' ').any(|known| {
            if known.ends_with('_') {
                name.starts_with(known)
            } else {
                name == known
            }
        })
}

pub(super) fn register(r: &mut Registry) {
    r.scalar(SESSION_FUNCTIONS, |c| c.env.call(c.function.name, c.args));
    r.scalar(STATISTICS_FUNCTIONS, |c| {
        c.env.call(c.function.name, c.args)
    });
    r.scalar(CATALOG_FUNCTIONS, |c| c.env.call(c.function.name, c.args));

    let columns = [
        "(T, any, text) bool stable for oid text",
        "(name, T, any, text) bool stable for oid text",
        "(oid, T, any, text) bool stable for oid text",
    ];
    let families = ADVISORY_LOCKS
        .iter()
        .map(|(names, list)| (*names, &list[..]))
        .chain([
            (PRIVILEGE_FUNCTIONS, &PRIVILEGE_SIGNATURES[..]),
            ("has_column_privilege", &columns),
        ]);
    for (names, signatures) in families {
        for (name, signature) in names
            .split_whitespace()
            .flat_map(|name| signatures.iter().map(move |signature| (name, *signature)))
        {
            r.add_named(
                name,
                signature,
                Body::Scalar(|c| c.env.call(c.function.name, c.args)),
            );
        }
    }
    // A node that is not the leader forwards writes, so no client needs to look for another.
    r.scalar("pg_is_in_recovery() bool", |_| Ok(false.into()));
    r.scalar("getdatabaseencoding() name", |_| Ok("UTF8".into()));
    r.scalar("pg_client_encoding() name stable", |c| {
        c.env.call("current_setting", &["client_encoding".into()])
    });
    r.set(
        "pg_options_to_table(_text) option_name:text,option_value:text",
        |c| {
            let options = c
                .array(0)?
                .iter()
                .filter_map(Datum::as_str)
                .map(|option| option.split_once('=').unwrap_or((option, "")));
            Ok(Box::new(
                options
                    .map(|(name, value)| Ok(vec![name.into(), value.into()]))
                    .collect::<Vec<_>>()
                    .into_iter(),
            ))
        },
    );
    r.scalar("current_user current_role user() name stable", |c| {
        c.env.call("current_user", &[])
    });
    r.scalar("current_catalog() name stable", |c| {
        c.env.call("current_database", &[])
    });
    r.set(
        "pg_partition_ancestors(regclass) relid:regclass stable; pg_listening_channels() text \
         stable",
        |c| {
            c.env
                .call(c.function.name, c.args)
                .map(super::array::unnest)
        },
    );
    let tables = "pg_get_keywords() word:text,catcode:char,catdesc:text stable;
        aclexplode(_text) grantor:oid,grantee:oid,privilege_type:text,is_grantable:bool stable";
    r.set(tables, table_of_server);
    r.scalar("name_subscript(name, int4) char", |c| {
        let byte = usize::try_from(c.int(1)?)
            .ok()
            .and_then(|position| c.args[0].as_str()?.as_bytes().get(position));
        Ok(byte
            .map(|&byte| {
                if byte.is_ascii() {
                    char::from(byte).to_string()
                } else {
                    format!("\\{byte:03o}")
                }
            })
            .into())
    });
    r.scalar("pg_typeof(any) regtype nullable", |c| {
        Ok(c.ty(0).oid().into())
    });
    r.scalar("format_type(oid, int4) text nullable", format_type);
    r.scalar("pg_encoding_to_char(int4) name", |c| {
        Ok(crate::Charset::numbered(c.int(0)?)
            .map_or("", |charset| charset.name)
            .into())
    });
    super::size::register(r);
    r.scalar("gen_random_uuid() uuid volatile", |_| {
        Ok(Datum::Uuid(uuid::Uuid::new_v4().into_bytes()))
    });
}

/// The server returns the rows as an array of arrays.
pub(super) fn table_of_server(c: &Call) -> Result<super::Rows> {
    let table = c.env.call(c.function.name, c.args)?;
    let rows = table
        .as_array()
        .into_iter()
        .flatten()
        .map(|row| Ok(row.as_array().unwrap_or_default().to_vec()));
    Ok(Box::new(Vec::from_iter(rows).into_iter()))
}

fn format_type(c: &Call) -> Result<Datum> {
    let Some(oid) = c.optional_int(0) else {
        return Ok(Datum::Null);
    };
    Ok(
        match (
            Type::from_oid(oid as u32).filter(|ty| !ty.is_extension()),
            c.optional_int(1),
        ) {
            (Some(ty), Some(typmod)) => ty.format(typmod.try_into().unwrap_or(NO_TYPMOD)).into(),
            (Some(ty), None) => ty.to_string().into(),
            (None, _) if oid == 0 => "-".into(),
            (None, _) if oid == i64::from(super::ANY_OID) => "\"any\"".into(),
            (None, _) => c
                .env
                .call("regtypeout", &c.args[..1])
                .ok()
                .as_ref()
                .and_then(Datum::as_str)
                .map_or("???".into(), |name| {
                    let ty = Type::from_oid(oid as u32).unwrap_or(Type::Unknown);
                    let typmod = c.optional_int(1).unwrap_or(NO_TYPMOD.into());
                    ty.add_modifier(name, typmod as i32)
                })
                .into(),
        },
    )
}
