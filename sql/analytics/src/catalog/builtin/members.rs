//! The functions of extensions. `pg_proc` shows those of the installed ones.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;

use sql_executor::{Context, Row};
use sql_planner::metadata::Oid;
use sql_planner::objects::{Builtin, Object};
use sql_types::{EXTENSIONS, FunctionKind, extension_signatures};

use super::super::names::schema_oid;
use super::super::{Selection, TABLES, builtin_privileges};
use super::{PG_PROC, functions, numbered_in};

const OIDS: Range<Oid> = 14_000..16_000;

pub(in crate::catalog) struct Member {
    pub(in crate::catalog) oid: Oid,
    pub(in crate::catalog) extension: &'static str,
    pub(in crate::catalog) name: &'static str,
    pub(in crate::catalog) parameters: Vec<Oid>,
    pub(in crate::catalog) is_aggregate: bool,
    /// What privileges are recorded for.
    pub(in crate::catalog) subject: Builtin,
    /// Its row of `pg_proc`, without its schema and privileges.
    pub(super) row: Row,
}

static MEMBERS: LazyLock<BTreeMap<Oid, Member>> = LazyLock::new(|| {
    let signatures = EXTENSIONS.into_iter().flat_map(|(extension, _)| {
        extension_signatures(extension).map(move |signature| {
            let key = format!("{extension} {}", functions::key(&signature));
            (key, (extension, signature))
        })
    });
    let mut members = BTreeMap::new();
    for (oid, (extension, signature)) in numbered_in(OIDS, signatures) {
        let row = [row![oid], functions::describe(&signature)].concat();
        let member = Member {
            oid,
            extension,
            name: signature.name,
            parameters: signature.parameters.clone(),
            is_aggregate: signature.kind == FunctionKind::Aggregate,
            subject: Builtin::of_signature(signature, Some(extension)),
            row: TABLES[&PG_PROC]
                .complete(row)
                .expect("built-in rows have the declared width"),
        };
        members.insert(oid, member);
    }
    members
});

/// Whether or not its extension is installed.
pub(in crate::catalog) fn by_oid(oid: Oid) -> Option<&'static Member> {
    OIDS.contains(&oid).then(|| MEMBERS.get(&oid))?
}

/// The functions of the installed extensions, each with its extension.
pub(in crate::catalog) fn installed(
    context: &Context,
) -> impl Iterator<Item = (&'static Member, &Object)> {
    let objects = context.catalog().objects();
    let extensions = EXTENSIONS
        .into_iter()
        .filter_map(|(name, _)| objects.extension(name));
    extensions.flat_map(|extension| of(extension).map(move |member| (member, &**extension)))
}

pub(in crate::catalog) fn of(extension: &Object) -> impl Iterator<Item = &'static Member> {
    MEMBERS
        .values()
        .filter(|member| member.extension == extension.name)
}

/// Their rows of `pg_proc`.
pub(in crate::catalog) fn rows(selection: &Selection) -> Vec<Row> {
    let context = selection.context;
    let position = |name| {
        let found = TABLES[&PG_PROC].table.column(name);
        found.expect("the column is declared")
    };
    let schema_position = position("pronamespace");
    let list_position = position("proacl");
    let mut rows = Vec::new();
    for (member, extension) in installed(context) {
        let mut row = member.row.clone();
        row[schema_position] = schema_oid(context, &extension.schema).into();
        row[list_position] = builtin_privileges::of(context, &member.subject).into();
        rows.push(row);
    }
    selection.matching(&rows)
}
