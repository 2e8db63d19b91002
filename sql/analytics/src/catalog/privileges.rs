//! The text of access lists, whose items have the form `grantee=privileges/grantor`.

use sql_executor::{Context, Row};
use sql_planner::acl::{AccessList, Entry};
pub(super) use sql_planner::acl::{PUBLIC, TABLE_PRIVILEGES};
use sql_planner::metadata::Oid;
use sql_planner::metadata::Privilege::{
    self, AlterSystem, Connect, Create, Delete, Execute, Insert, References, Select, Set,
    Temporary, Trigger, Truncate, Update, Usage,
};
use sql_planner::objects::{Builtin, Definition, Object};
use sql_types::{Datum, Error, Result, sqlstate};

use super::{array, builtin_privileges, names, optional_array};

/// In the order in which an item lists them.
const LETTERS: [(char, Privilege); 14] = [
    ('a', Insert),
    ('r', Select),
    ('w', Update),
    ('d', Delete),
    ('D', Truncate),
    ('x', References),
    ('t', Trigger),
    ('X', Execute),
    ('U', Usage),
    ('C', Create),
    ('T', Temporary),
    ('c', Connect),
    ('s', Set),
    ('A', AlterSystem),
];

pub(super) fn name(privilege: Privilege) -> String {
    match privilege {
        AlterSystem => "ALTER SYSTEM".to_owned(),
        _ => format!("{privilege:?}").to_uppercase(),
    }
}

fn item(grantee: &str, letters: &str, grantor: &str) -> String {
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
        quote(grantor)
    )
}

/// The items for one column, or for the whole object. Those that the object starts with come
/// first, and each follows the one that gave its grantor the option, as a dump needs.
pub(super) fn items(list: &AccessList, column: Option<usize>, starts_public: bool) -> Vec<String> {
    let mut entries: Vec<_> = list
        .entries()
        .iter()
        .filter(|entry| entry.column == column)
        .collect();
    entries.sort_by_key(|entry| match (&entry.grantor, entry.grantee.as_str()) {
        (Some(_), _) => (3, ""),
        (None, PUBLIC) if starts_public => (0, ""),
        (None, grantee) if grantee == list.owner => (1, ""),
        (None, grantee) => (2, grantee),
    });
    let mut items = Vec::new();
    while let Some(first) = entries.first().copied() {
        let own: Vec<&Entry> = entries
            .extract_if(.., |entry| {
                entry.grantee == first.grantee && entry.grantor == first.grantor
            })
            .collect();
        let mut letters = String::new();
        for (letter, privilege) in LETTERS {
            if let Some(entry) = own.iter().find(|entry| entry.privilege == privilege) {
                letters.push(letter);
                letters.extend(entry.is_grantable.then_some('*'));
            }
        }
        items.push(item(
            &first.grantee,
            &letters,
            first.grantor.as_ref().unwrap_or(&list.owner),
        ));
    }
    items
}

/// An object that has only its initial privileges, in which everyone gets `public`, has no list.
pub(super) fn to_value(list: &AccessList, public: &[Privilege]) -> Option<Datum> {
    (!list.is_initial(public)).then(|| array(items(list, None, !public.is_empty())))
}

/// That of a relation or schema.
pub(super) fn of(context: &Context, oid: Oid) -> Option<Datum> {
    if let Some(system) = super::table_by_oid(oid) {
        return builtin_privileges::of(context, &Builtin::relation(&system));
    }
    let is_listed = context.catalog().objects().get(oid).is_none();
    to_value(
        &context.catalog().access_list(oid).filter(|_| is_listed)?,
        &[],
    )
}

/// That of a routine or type, which everyone may use at first.
pub(super) fn of_object(object: &Object) -> Option<Datum> {
    let list = AccessList::of_object(object);
    to_value(&list, list.all)
}

pub(super) fn of_column(context: &Context, table: Oid, position: usize) -> Datum {
    let list = list_with_column(context, table, position);
    optional_array(
        list.iter()
            .flat_map(|list| items(list, Some(position), false)),
    )
}

/// A relation's list, if it may have entries for the column.
fn list_with_column(context: &Context, table: Oid, position: usize) -> Option<AccessList> {
    let objects = context.catalog().objects();
    if objects.has_builtins()
        && let Some(system) = super::table_by_oid(table)
    {
        return builtin_privileges::shown_list(context, &Builtin::relation(&system));
    }
    let mut entries = objects.holder(table)?.detailed_grants.iter();
    entries.find(|entry| entry.column == Some(position))?;
    context.catalog().access_list(table)
}

/// A row of `pg_default_acl`.
pub(super) fn default_grants(object: &Object) -> Option<Row> {
    let Definition::DefaultGrants(kind, schema) = object.definition else {
        return None;
    };
    let list = items(&AccessList::of_object(object), None, true);
    Some(row![
        object.oid,
        names::user_oid(&object.owner),
        schema.unwrap_or(0),
        kind.to_string(),
        array(list)
    ])
}

/// The rows of `aclexplode`, each as an array.
pub(super) fn explode(context: &Context, items: &[Datum]) -> Result<Datum> {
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
        let mut letters = letters.chars().peekable();
        while let Some(letter) = letters.next() {
            let (_, privilege) = LETTERS
                .iter()
                .find(|(own, _)| *own == letter)
                .ok_or_else(invalid)?;
            let is_grantable = letters.next_if_eq(&'*').is_some();
            rows.push(array(row![
                grantor,
                grantee,
                name(*privilege),
                is_grantable
            ]));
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
    name.strip_circumfix('"', '"')
        .unwrap_or(name)
        .replace("\"\"", "\"")
}

/// Evaluates `makeaclitem`.
pub(super) fn make_item(
    grantee: Oid,
    grantor: Oid,
    privilege: &str,
    is_grantable: bool,
) -> Result<String> {
    let role = |oid| {
        if oid == 0 {
            PUBLIC.to_owned()
        } else {
            names::user_name(oid).unwrap_or_else(|| oid.to_string())
        }
    };
    let found = LETTERS
        .iter()
        .find(|(_, own)| name(*own).eq_ignore_ascii_case(privilege));
    let (letter, _) = found.ok_or_else(|| unrecognized(privilege))?;
    let letters = format!("{letter}{}", if is_grantable { "*" } else { "" });
    Ok(item(&role(grantee), &letters, &role(grantor)))
}

pub(super) fn unrecognized(privilege: &str) -> Error {
    Error::new(
        sqlstate::INVALID_PARAMETER_VALUE,
        format!("unrecognized privilege type: \"{privilege}\""),
    )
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
        "p" => ("", "sA"),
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
