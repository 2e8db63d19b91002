//! Access lists, and the functions that ask whether a role has a privilege.

use std::collections::BTreeSet;

use sql_executor::internal::{Context, Row};
use sql_planner::metadata::Privilege::{
    self, Connect, Create, Delete, Execute, Insert, References, Select, Temporary, Trigger,
    Truncate, Update, Usage,
};
use sql_planner::metadata::{Grants, Oid};
use sql_planner::objects::{Definition, Object};
use sql_types::internal::{Datum, Error, Result, sqlstate};

use super::{array, names, object, relation};

/// The grantee that stands for every role.
pub(super) const PUBLIC: &str = "public";

pub(super) const TABLE_PRIVILEGES: &[Privilege] = &[
    Insert, Select, Update, Delete, Truncate, References, Trigger,
];
pub(super) const SEQUENCE_PRIVILEGES: &[Privilege] = &[Select, Update, Usage];

/// `grantee=privileges/grantor`.
fn item(grantee: &str, letters: &str, owner: &str) -> String {
    let quote = |name: &str| {
        let is_plain = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if is_plain {
            name.to_owned()
        } else {
            format!("\"{}\"", name.replace('"', "\"\""))
        }
    };
    format!(
        "{}={letters}/{}",
        quote(if grantee == PUBLIC { "" } else { grantee }),
        quote(owner)
    )
}

fn letters(privileges: &[Privilege]) -> String {
    let letter = |privilege: &Privilege| match privilege {
        Insert => 'a',
        Select => 'r',
        Update => 'w',
        Delete => 'd',
        Truncate => 'D',
        References => 'x',
        Trigger => 't',
        Usage => 'U',
        Create => 'C',
        Execute => 'X',
        Temporary => 'T',
        Connect => 'c',
    };
    privileges.iter().map(letter).collect()
}

/// The privileges on one object.
pub(super) struct AccessList<'a> {
    owner: &'a str,
    grants: &'a Grants,
    revoked_from_owner: &'a BTreeSet<Privilege>,
}

impl<'a> AccessList<'a> {
    /// That of a relation or schema.
    pub(super) fn new(context: &'a Context, oid: Oid, owner: &'a str, grants: &'a Grants) -> Self {
        Self {
            owner,
            grants,
            revoked_from_owner: context.catalog().objects().revoked_from_owner(oid),
        }
    }

    fn of_object(object: &'a Object) -> Self {
        Self {
            owner: &object.owner,
            grants: &object.grants,
            revoked_from_owner: &object.revoked_from_owner,
        }
    }

    /// Each role that has any privileges, with those. The owner comes first, and starts with `all`.
    pub(super) fn holders(&self, all: &[Privilege]) -> Vec<(&'a str, Vec<Privilege>)> {
        let is_granted = |privilege| {
            self.grants
                .get(self.owner)
                .is_some_and(|granted| granted.contains(privilege))
        };
        let own = all.iter().filter(|privilege| {
            !self.revoked_from_owner.contains(privilege) || is_granted(*privilege)
        });
        let mut holders = vec![(self.owner, own.copied().collect::<Vec<_>>())];
        let others = self.grants.iter().filter(|(role, _)| *role != self.owner);
        holders.extend(
            others.map(|(role, granted)| (role.as_str(), granted.iter().copied().collect())),
        );
        holders.retain(|(_, held)| !held.is_empty());
        holders
    }

    fn items(&self, all: &[Privilege]) -> Datum {
        array(
            self.holders(all)
                .into_iter()
                .map(|(role, held)| item(role, &letters(&held), self.owner)),
        )
    }

    /// A relation or schema with the initial privileges has no list.
    pub(super) fn to_value(&self, all: &[Privilege]) -> Option<Datum> {
        let is_initial = self.grants.is_empty() && self.revoked_from_owner.is_empty();
        (!is_initial).then(|| self.items(all))
    }
}

/// By default everyone may execute a routine, and it has no list.
pub(super) fn routine_access_list(routine: &Object) -> Option<Datum> {
    let is_initial = routine.grants.keys().eq([PUBLIC]) && routine.revoked_from_owner.is_empty();
    (!is_initial).then(|| AccessList::of_object(routine).items(&[Execute]))
}

pub(super) fn database_access_list(owner: &str, database: &Object) -> Datum {
    AccessList {
        owner,
        ..AccessList::of_object(database)
    }
    .items(&[Create, Temporary, Connect])
}

/// A row of `pg_default_acl`.
pub(super) fn default_grants(object: &Object) -> Option<Row> {
    let Definition::DefaultGrants(kind, schema) = object.definition else {
        return None;
    };
    let all: &[Privilege] = match kind {
        // The list for one schema is an addition, so it lacks the owner.
        _ if schema.is_some() => &[],
        'r' => TABLE_PRIVILEGES,
        'S' => SEQUENCE_PRIVILEGES,
        'n' => &[Usage, Create],
        _ => &[Execute],
    };
    let list = AccessList::of_object(object).items(all);
    Some(row![
        object.oid,
        names::user_oid(&object.owner),
        schema.unwrap_or(0),
        kind.to_string(),
        list
    ])
}

/// The rows of `aclexplode`, each as an array.
pub(super) fn explode(context: &Context, items: &[Datum]) -> Result<Datum> {
    const NAMES: &str = "aINSERT rSELECT wUPDATE dDELETE DTRUNCATE xREFERENCES tTRIGGER XEXECUTE \
        UUSAGE CCREATE TTEMPORARY cCONNECT";
    let role = |name: String| {
        if name.is_empty() {
            Ok(0)
        } else {
            names::parse_role(context, &name)
        }
    };
    let mut rows = Vec::new();
    for mut text in items.iter().filter_map(Datum::as_str) {
        let invalid = move || {
            Error::new(
                sqlstate::INVALID_TEXT_REPRESENTATION,
                format!("invalid access list item \"{text}\""),
            )
        };
        let [grantee, letters, grantor] = ['=', '/', '/'].map(|stop| take_name(&mut text, stop));
        let grantee = role(grantee)?;
        let grantor = role(grantor)?;
        for letter in letters.chars() {
            let name = NAMES
                .split(' ')
                .find_map(|entry| entry.strip_prefix(letter))
                .ok_or_else(invalid)?;
            rows.push(array(row![grantor, grantee, name, false]));
        }
    }
    Ok(array(rows))
}

/// Unquotes the text before the first `stop` outside quotes, and consumes both.
fn take_name(text: &mut &str, stop: char) -> String {
    let mut is_quoted = false;
    let (name, rest) = text
        .split_once(|next| {
            is_quoted ^= next == '"';
            next == stop && !is_quoted
        })
        .unwrap_or((text, ""));
    *text = rest;
    name.strip_prefix('"')
        .and_then(|name| name.strip_suffix('"'))
        .unwrap_or(name)
        .replace("\"\"", "\"")
}

/// The list that a missing one stands for.
pub(super) fn default_list(kind: &str, owner: &str) -> Result<Datum> {
    let (public, own) = match kind {
        "c" => ("", ""),
        "r" => ("", "arwdDxt"),
        "s" => ("", "rwU"),
        "d" => ("Tc", "CTc"),
        "f" => ("X", "X"),
        "l" | "T" => ("U", "U"),
        "L" => ("", "rw"),
        "n" => ("", "UC"),
        "t" => ("", "C"),
        "F" | "S" => ("", "U"),
        _ => {
            return Err(Error::new(
                sqlstate::INVALID_PARAMETER_VALUE,
                format!("unrecognized object type abbreviation: {kind}"),
            ));
        }
    };
    let items = [(PUBLIC, public), (owner, own)]
        .into_iter()
        .filter(|(_, letters)| !letters.is_empty());
    Ok(array(
        items.map(|(grantee, letters)| item(grantee, letters, owner)),
    ))
}

/// Evaluates `has_*_privilege` or `pg_has_role`: whether a role holds any privilege of a
/// comma-separated list.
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
    let role = if is_new { PUBLIC.to_owned() } else { role };
    let Some(held) = held(context, function, &role, target, column.first())? else {
        return Ok(None);
    };
    let mut holds_any = false;
    for name in list.split(',').map(str::trim) {
        let lower = name.to_ascii_lowercase();
        let bare = lower
            .trim_end_matches(" with grant option")
            .trim_end_matches(" with admin option");
        let unknown = || {
            Error::new(
                sqlstate::INVALID_PARAMETER_VALUE,
                format!("unrecognized privilege type: \"{name}\""),
            )
        };
        let is_held = held
            .privileges
            .iter()
            .find(|(known, _)| known == bare)
            .ok_or_else(unknown)?
            .1;
        // There are no grant options, so only owners can pass a privilege on.
        holds_any |= if bare == lower {
            is_held
        } else {
            context.is_superuser_role(&role) || context.inherits(&role, &held.owner)
        };
    }
    Ok(Some(holds_any || is_new_superuser))
}

/// What a role may do with one object.
struct Held {
    owner: String,
    privileges: Vec<(String, bool)>,
}

fn held(
    context: &Context,
    function: &str,
    role: &str,
    target: &Datum,
    column: Option<&Datum>,
) -> Result<Option<Held>> {
    let oid = |parse: fn(&Context, &str) -> Result<Oid>| {
        target
            .as_str()
            .map_or(Ok(target.as_int().unwrap_or(0) as Oid), |name| {
                parse(context, name)
            })
    };
    let list = |owner: &str, privileges: &[(&str, bool)]| Held {
        owner: owner.to_owned(),
        privileges: privileges
            .iter()
            .map(|(name, is_held)| (name.to_lowercase(), *is_held))
            .collect(),
    };
    let database = context.catalog().database();
    let is_superuser = context.is_superuser_role(role);
    Ok(match function {
        "pg_has_role" => names::role_argument(context, target)?.map(|other| {
            list(
                "",
                &[
                    ("usage", is_superuser || context.inherits(role, &other)),
                    ("member", is_superuser || context.is_member(role, &other)),
                ],
            )
        }),
        "has_database_privilege" => {
            let is_own = *target == database.oid.into() || target.as_str() == Some(&database.name);
            // The grants of another database are not at hand, so its defaults are assumed.
            let holds = |privilege| {
                if is_own {
                    context.has_database_privilege(role, privilege)
                } else {
                    is_superuser || privilege != Create
                }
            };
            let names = [
                ("create", Create),
                ("connect", Connect),
                ("temp", Temporary),
                ("temporary", Temporary),
            ];
            Some(list(
                context.catalog().database_owner(),
                &names.map(|(name, privilege)| (name, holds(privilege))),
            ))
        }
        "has_schema_privilege" => {
            let oid = oid(names::require_schema)?;
            names::schema_name(context, oid).map(|name| match context.catalog().schema(name) {
                Some(schema) => {
                    let holds = |privilege| {
                        context.holds(role, schema.oid, &schema.owner, &schema.grants, privilege)
                    };
                    list(
                        &schema.owner,
                        &[("usage", holds(Usage)), ("create", holds(Create))],
                    )
                }
                None => list(names::BOOTSTRAP_USER, &[("usage", true), ("create", false)]),
            })
        }
        "has_function_privilege" => Some(
            match object(
                context,
                oid(|context, name| names::parse_routine(context, name, true))?,
            ) {
                Some(routine) => list(
                    &routine.owner,
                    &[(
                        "execute",
                        context.holds(role, routine.oid, &routine.owner, &routine.grants, Execute),
                    )],
                ),
                None => list(names::BOOTSTRAP_USER, &[("execute", true)]),
            },
        ),
        "has_type_privilege" => Some(list(
            object(context, oid(names::parse_type)?).map_or("", |ty| &ty.owner),
            &[("usage", true)],
        )),
        _ => {
            let Some(table) = relation(context, oid(names::parse_class)?) else {
                return Ok(None);
            };
            if let Some(name) = column.and_then(Datum::as_str) {
                names::require_column(table, name)?;
            }
            let known = if function == "has_sequence_privilege" {
                SEQUENCE_PRIVILEGES
            } else {
                TABLE_PRIVILEGES
            };
            let privileges = known.iter().map(|privilege| {
                (
                    format!("{privilege:?}").to_lowercase(),
                    context.has_privilege(role, table, *privilege),
                )
            });
            Some(Held {
                owner: table.owner.clone(),
                privileges: privileges.collect(),
            })
        }
    })
}
