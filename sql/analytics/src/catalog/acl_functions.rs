//! `has_*_privilege` and `pg_has_role`: whether a role has any privilege of a comma-separated list.

use sql_executor::Context;
use sql_planner::acl::{self, AccessList, PUBLIC};
use sql_planner::metadata::{Oid, Privilege};
use sql_planner::objects::{Builtin, BuiltinKind};
use sql_types::{ARRAY_OID_OFFSET, Datum, Error, Result, Type, sqlstate};

use super::routines::LANGUAGES;
use super::{builtin_privileges, names, object, privileges, relation};

/// The object that a function asks about.
struct Subject<'a> {
    /// The privileges that may be named.
    known: &'static [Privilege],
    holds: Box<dyn Fn(Privilege) -> bool + 'a>,
    /// Another database has none.
    list: Option<AccessList>,
    /// The columns on which a grant option counts too.
    columns: Vec<usize>,
}

impl<'a> Subject<'a> {
    fn new(
        known: &'static [Privilege],
        list: Option<AccessList>,
        holds: impl Fn(Privilege) -> bool + 'a,
    ) -> Self {
        Self {
            known,
            holds: Box::new(holds),
            list,
            columns: Vec::new(),
        }
    }

    fn of_builtin(context: &'a Context, role: &'a str, builtin: Builtin) -> Self {
        let list = context.catalog().objects().builtin_access_list(&builtin);
        Self::new(list.all, Some(list), move |privilege| {
            context.holds_builtin(role, &builtin, privilege)
        })
    }

    fn may_grant(&self, context: &Context, role: &str, privilege: Privilege) -> bool {
        let is_option = |entry: &acl::Entry| {
            entry.is_grantable
                && entry.privilege == privilege
                && entry
                    .column
                    .is_none_or(|column| self.columns.contains(&column))
                && context.inherits(role, &entry.grantee)
        };
        let is_listed = |list: &AccessList| {
            context.inherits(role, &list.owner) || list.entries().iter().any(is_option)
        };
        context.is_superuser_role(role) || self.list.as_ref().is_some_and(is_listed)
    }
}

pub(super) fn inquire(context: &Context, function: &str, args: &[Datum]) -> Result<Option<bool>> {
    let has_role = args.len()
        > if function == "has_column_privilege" {
            3
        } else {
            2
        };
    let role = match &args[0] {
        _ if !has_role => Some(context.user().to_owned()),
        Datum::Text(name) if **name == *PUBLIC => Some(PUBLIC.to_owned()),
        role => names::role_argument(context, role)?,
    };
    let (Some(role), [target, column @ .., Datum::Text(list)]) =
        (role, &args[usize::from(has_role)..])
    else {
        return Ok(None);
    };
    // Until a new user first uses the database, everything under its name belongs to a deleted one.
    let is_new = context.has_predecessor(&role);
    let is_new_superuser = is_new
        && context
            .storage()
            .known_user(&role)
            .is_some_and(|user| user.is_superuser);
    let role = if is_new { PUBLIC } else { role.as_str() };

    let mut holds_any = is_new_superuser;
    for written in list.split(',').map(str::trim) {
        let lower = written.to_ascii_lowercase();
        let name = lower
            .trim_end_matches(" with grant option")
            .trim_end_matches(" with admin option");
        let asks_option = name != lower;
        if function == "pg_has_role" {
            let Some(other) = names::role_argument(context, target)? else {
                return Ok(None);
            };
            holds_any |= context.is_superuser_role(role);
            holds_any |= match name {
                "usage" | "member" if asks_option => context.administers(role, &other),
                "usage" => context.inherits(role, &other),
                "member" => context.is_member(role, &other),
                _ => return Err(privileges::unrecognized(written)),
            };
            continue;
        }
        let Some(subject) = subject(context, function, role, target, column.first())? else {
            return Ok(None);
        };
        let name = if name == "temp" { "temporary" } else { name };
        let privilege = subject
            .known
            .iter()
            .find(|own| privileges::name(**own).eq_ignore_ascii_case(name));
        let privilege = *privilege.ok_or_else(|| privileges::unrecognized(written))?;
        holds_any |= if asks_option {
            subject.may_grant(context, role, privilege)
        } else {
            (subject.holds)(privilege)
        };
    }
    Ok(Some(holds_any))
}

/// `None` for an unknown OID.
fn subject<'a>(
    context: &'a Context,
    function: &str,
    role: &'a str,
    target: &Datum,
    column: Option<&Datum>,
) -> Result<Option<Subject<'a>>> {
    let oid = |parse: fn(&Context, &str) -> Result<Oid>| {
        target
            .as_str()
            .map_or(Ok(target.as_int().unwrap_or(0) as Oid), |name| {
                parse(context, name)
            })
    };
    let catalog = context.catalog();
    let is_superuser = context.is_superuser_role(role);
    let builtin = |builtin| Subject::of_builtin(context, role, builtin);
    Ok(match function {
        "has_database_privilege" => {
            let database = catalog.database();
            let is_own = *target == database.oid.into() || target.as_str() == Some(&database.name);
            // The grants of another database are not at hand, so its defaults are assumed.
            let holds = move |privilege| {
                if is_own {
                    context.has_database_privilege(role, privilege)
                } else {
                    is_superuser || privilege != Privilege::Create
                }
            };
            Some(Subject::new(
                acl::DATABASE_PRIVILEGES,
                is_own.then(|| catalog.database_access_list()),
                holds,
            ))
        }
        "has_schema_privilege" => {
            let oid = oid(names::require_schema)?;
            let Some(schema) = catalog.schema_by_oid(oid) else {
                let name = names::schema_name(context, oid);
                return Ok(name.map(|name| builtin(Builtin::new(BuiltinKind::Schema, name))));
            };
            let holds =
                move |privilege| context.holds(role, oid, &schema.owner, &schema.grants, privilege);
            let list = catalog.access_list(oid);
            Some(Subject::new(acl::SCHEMA_PRIVILEGES, list, holds))
        }
        "has_function_privilege" => {
            let oid = oid(|context, name| names::parse_routine(context, name, true))?;
            let Some(own) = object(context, oid) else {
                return Ok(builtin_privileges::function(oid).map(builtin));
            };
            let holds =
                move |privilege| context.holds(role, oid, &own.owner, &own.grants, privilege);
            let list = catalog.access_list(oid);
            Some(Subject::new(&[Privilege::Execute], list, holds))
        }
        "has_type_privilege" => {
            let oid = oid(names::parse_type)? % ARRAY_OID_OFFSET;
            if let Some(ty) = Type::from_oid(oid) {
                return Ok(Some(builtin(Builtin::of_type(ty))));
            }
            Some(Subject::new(
                &[Privilege::Usage],
                catalog.access_list(oid),
                move |_| context.may_use_type(role, oid),
            ))
        }
        "has_language_privilege" => {
            let found = LANGUAGES
                .into_iter()
                .find(|(oid, name, ..)| *target == (*oid).into() || target.as_str() == Some(name));
            if found.is_none() && target.as_str().is_some() {
                return Err(undefined("language", target));
            }
            found.map(|(_, name, ..)| builtin(Builtin::new(BuiltinKind::Language, name)))
        }
        "has_parameter_privilege" => target.as_str().map(Builtin::parameter).map(builtin),
        "has_tablespace_privilege" if target.as_str().is_none_or(|name| name == "pg_default") => {
            Some(builtin(builtin_privileges::default_tablespace()))
        }
        "has_tablespace_privilege" => return Err(undefined("tablespace", target)),
        // These objects cannot be created.
        "has_server_privilege" | "has_foreign_data_wrapper_privilege"
            if target.as_str().is_none() =>
        {
            None
        }
        "has_server_privilege" => return Err(undefined("server", target)),
        "has_foreign_data_wrapper_privilege" => {
            return Err(undefined("foreign-data wrapper", target));
        }
        _ => of_relation(context, function, role, oid(names::parse_class)?, column)?,
    })
}

fn undefined(kind: &str, name: &Datum) -> Error {
    Error::new(
        sqlstate::UNDEFINED_OBJECT,
        format!(
            "{kind} \"{}\" does not exist",
            name.as_str().unwrap_or_default()
        ),
    )
}

fn of_relation<'a>(
    context: &'a Context,
    function: &str,
    role: &'a str,
    oid: Oid,
    column: Option<&Datum>,
) -> Result<Option<Subject<'a>>> {
    let Some(table) = relation(context, oid) else {
        return Ok(None);
    };
    let catalog = context.catalog();
    let of_system_table = || {
        catalog
            .objects()
            .builtin_access_list(&Builtin::relation(table))
    };
    let list = Some(catalog.access_list(oid).unwrap_or_else(of_system_table));
    let on_whole = move |privilege| context.has_privilege(role, table, privilege);
    let position = match (function, column) {
        ("has_table_privilege", _) => {
            return Ok(Some(Subject::new(acl::TABLE_PRIVILEGES, list, on_whole)));
        }
        ("has_sequence_privilege", _) if table.sequence().is_some() => {
            return Ok(Some(Subject::new(acl::SEQUENCE_PRIVILEGES, list, on_whole)));
        }
        ("has_sequence_privilege", _) => {
            return Err(Error::new(
                sqlstate::WRONG_OBJECT_TYPE,
                format!("\"{}\" is not a sequence", table.name),
            ));
        }
        (_, None) => None,
        (_, Some(Datum::Text(name))) => Some(names::require_column(table, name)?),
        (_, Some(number)) => {
            let found = table
                .visible_columns()
                .find(|(position, _)| number.as_int() == Some(super::ordinal(*position)));
            let Some((position, _)) = found else {
                return Ok(None);
            };
            Some(position)
        }
    };
    let holds =
        move |privilege| context.has_column_privilege(role, table, privilege, position.as_slice());
    let columns = position.map_or_else(
        || (0..table.columns.len()).collect(),
        |position| vec![position],
    );
    Ok(Some(Subject {
        columns,
        ..Subject::new(acl::COLUMN_PRIVILEGES, list, holds)
    }))
}
