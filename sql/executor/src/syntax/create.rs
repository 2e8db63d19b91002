//! The definitions of tables, views and indexes.

use sql_planner::metadata::{Identity, ReferentialAction};
use sql_planner::objects::{Deferral, OnCommit};
use sql_syntax::ast::{self, Node};
use sql_types::{Error, Result, Type};

use super::options::{check_storage, is_enabled, sequence_options, view_options};
use super::{
    ColumnDefinition, ConstraintDefinition, Ddl, ExclusionDefinition, Name, ObjectKind,
    QueryDefinition, Reference, RelationDefinition, Rule, TableDefinition, TableElement, UniqueKey,
    ValueSource, indexes, reject,
};
use crate::foundation::names::{CONTINUOUS_OPTION, TEMPORARY_SCHEMA, is_temporary_schema};

pub(super) fn relation(
    name: &ast::RangeVar,
    if_not_exists: bool,
    definition: RelationDefinition,
) -> Result<Ddl> {
    let mut own = Name::from(name);
    if name.relpersistence == "t" {
        ensure!(
            is_temporary_schema(own.schema.get_or_insert(TEMPORARY_SCHEMA.to_owned())),
            INVALID_TABLE_DEFINITION,
            "cannot create temporary relation in non-temporary schema"
        );
    }
    Ok(Ddl::CreateRelation {
        name: own,
        if_not_exists,
        is_unlogged: name.relpersistence == "u",
        definition,
    })
}

fn on_commit(name: &ast::RangeVar, action: &str) -> Result<Option<OnCommit>> {
    let is_allowed = action == "ONCOMMIT_NOOP"
        || name.relpersistence == "t"
        || is_temporary_schema(&name.schemaname);
    ensure!(
        is_allowed,
        INVALID_TABLE_DEFINITION,
        "ON COMMIT can only be used on temporary tables"
    );
    Ok(match action {
        "ONCOMMIT_DELETE_ROWS" => Some(OnCommit::DeleteRows),
        "ONCOMMIT_DROP" => Some(OnCommit::Drop),
        _ => None,
    })
}

pub(super) fn table(mut table: ast::CreateStmt) -> Result<Ddl> {
    let split = table
        .options
        .extract_if(.., |option| option.defname == "split")
        .last();
    let splits = split.map_or(Ok(false), |option| super::options::is_enabled(&option))?;
    ensure!(
        !splits || table.partbound.is_some(),
        INVALID_TABLE_DEFINITION,
        "only a partition can be created with split"
    );
    check_storage(&table.options, &table.access_method, &table.tablespacename)?;
    let parents = table
        .inh_relations
        .iter()
        .filter(|_| table.partbound.is_none())
        .map(Name::from)
        .collect();
    let on_commit = on_commit(&table.relation, &table.oncommit)?;
    let partition_of = table
        .inh_relations
        .first()
        .map(Name::from)
        .zip(table.partbound);
    let mut elements = Vec::new();
    let mut constraints = Vec::new();
    for element in table.table_elts {
        match element {
            Node::ColumnDef(definition) => {
                elements.push(TableElement::Column(column(*definition, &mut constraints)?))
            }
            Node::Constraint(definition) => constraints.push(constraint(*definition, None)?),
            Node::TableLikeClause(like) => {
                elements.push(TableElement::Like(Name::from(&like.relation), like.options))
            }
            other => return Err(other.unsupported()),
        }
    }
    relation(
        &table.relation,
        table.if_not_exists,
        RelationDefinition::Table(Box::new(TableDefinition {
            elements,
            constraints,
            on_commit,
            partitioning: table.partspec,
            partition_of,
            splits,
            parents,
        })),
    )
}

/// `CREATE TABLE AS`, `SELECT INTO` or `CREATE MATERIALIZED VIEW`.
pub(super) fn table_as(
    mut into: ast::IntoClause,
    query: Box<ast::SelectStmt>,
    is_view: bool,
    if_not_exists: bool,
) -> Result<Ddl> {
    let continuous = into
        .options
        .extract_if(.., |option| is_view && option.defname == CONTINUOUS_OPTION);
    let view_options = continuous
        .map(|option| {
            Ok((
                option.defname.clone(),
                Some(is_enabled(&option)?.to_string()),
            ))
        })
        .collect::<Result<_>>()?;
    check_storage(&into.options, &into.access_method, &into.table_space_name)?;
    let on_commit = on_commit(&into.rel, &into.on_commit)?;
    let kind = if is_view {
        ObjectKind::MaterializedView
    } else {
        ObjectKind::Table
    };
    let definition = QueryDefinition {
        kind,
        columns: into.col_names.0,
        query,
        replace: false,
        with_data: !into.skip_data,
        on_commit,
        view_options,
    };
    relation(
        &into.rel,
        if_not_exists,
        RelationDefinition::Query(definition),
    )
}

pub(super) fn view(view: ast::ViewStmt) -> Result<Ddl> {
    let mut view_options = view_options(&view.options, false)?;
    let checks = view
        .with_check_option
        .strip_suffix("_CHECK_OPTION")
        .filter(|level| *level != "NO");
    view_options
        .extend(checks.map(|level| ("check_option".to_owned(), Some(level.to_lowercase()))));
    let kind = ObjectKind::View;
    let query = Box::new(view.query);
    let definition = QueryDefinition {
        kind,
        columns: view.aliases.0,
        query,
        replace: view.replace,
        with_data: false,
        on_commit: None,
        view_options,
    };
    relation(&view.view, false, RelationDefinition::Query(definition))
}

pub(crate) fn column_reference(name: &str) -> Node {
    Node::ColumnRef(Box::new(ast::ColumnRef {
        fields: vec![Node::String(name.to_owned())],
        location: ast::Location::UNKNOWN,
    }))
}

pub(super) fn column_collation(definition: &ast::ColumnDef) -> ast::Names {
    let clause = definition.coll_clause.as_ref();
    clause
        .map(|clause| clause.collname.clone())
        .unwrap_or_default()
}

fn serial_type(name: &ast::TypeName) -> Option<Type> {
    match (name.names.name(), name.array_bounds.is_empty()) {
        ("smallserial" | "serial2", true) => Some(Type::Int2),
        ("serial" | "serial4", true) => Some(Type::Int4),
        ("bigserial" | "serial8", true) => Some(Type::Int8),
        _ => None,
    }
}

pub(super) fn identity(definition: &ast::Constraint) -> Identity {
    if definition.generated_when == "a" {
        Identity::Always
    } else {
        Identity::ByDefault
    }
}

/// Adds the column's table constraints to `constraints`.
pub(crate) fn column(
    definition: ast::ColumnDef,
    constraints: &mut Vec<ConstraintDefinition>,
) -> Result<ColumnDefinition> {
    let (ty, mut sources) = match serial_type(&definition.type_name) {
        Some(ty) => (
            ast::TypeName {
                names: ast::Names(vec![ty.catalog_name().into_owned()]),
                ..Default::default()
            },
            vec![ValueSource::Sequence(None, Vec::new())],
        ),
        None => (definition.type_name.clone(), Vec::new()),
    };
    let collation = column_collation(&definition);
    let name = definition.colname;
    let mut nullable = false;
    let mut not_null = false;
    for item in with_attributes(definition.constraints)? {
        match item.contype.trim_start_matches("CONSTR_") {
            "NOTNULL" => not_null = true,
            "NULL" => nullable = true,
            "DEFAULT" => sources.push(ValueSource::Default(item.raw_expr)),
            "GENERATED" if item.generated_kind == "s" => {
                sources.push(ValueSource::Generated(item.raw_expr))
            }
            "GENERATED" => return Err(Error::unsupported("a virtual generated column")),
            "IDENTITY" => sources.push(ValueSource::Sequence(
                Some(identity(&item)),
                sequence_options(&item.options)?,
            )),
            _ => constraints.push(constraint(item, Some(&name))?),
        }
    }
    not_null |= matches!(sources[..], [ValueSource::Sequence(..)]);
    ensure!(
        !(nullable && not_null),
        SYNTAX_ERROR,
        "conflicting NULL/NOT NULL declarations for column \"{name}\""
    );
    ensure!(
        sources.len() <= 1,
        SYNTAX_ERROR,
        "multiple default values specified for column \"{name}\""
    );
    Ok(ColumnDefinition {
        name,
        ty,
        collation,
        not_null,
        source: sources.pop(),
    })
}

/// In a column's list, `DEFERRABLE` and similar words are items of their own. This applies them to
/// the constraint before them.
fn with_attributes(items: Vec<ast::Constraint>) -> Result<Vec<ast::Constraint>> {
    let mut merged = Vec::<ast::Constraint>::new();
    let mut is_immediate = false;
    for item in items {
        let Some(attribute) = item.contype.strip_prefix("CONSTR_ATTR_") else {
            is_immediate = false;
            merged.push(item);
            continue;
        };
        let target = merged
            .last_mut()
            .filter(|last| matches!(&last.contype[7..], "PRIMARY" | "UNIQUE" | "FOREIGN"));
        let target = target.ok_or_else(|| {
            item.location
                .attach_to(Error::syntax("misplaced constraint attribute"))
        })?;
        match attribute {
            "DEFERRABLE" => target.deferrable = true,
            "NOT_DEFERRABLE" => is_immediate = true,
            "DEFERRED" => {
                target.deferrable = true;
                target.initdeferred = true;
            }
            "IMMEDIATE" | "ENFORCED" => {}
            _ => return Err(Error::unsupported("NOT ENFORCED")),
        }
        ensure!(
            !(is_immediate && target.deferrable),
            SYNTAX_ERROR,
            "conflicting constraint properties"
        );
    }
    Ok(merged)
}

/// A constraint of `column`, or of the table if there is none.
pub(crate) fn constraint(
    definition: ast::Constraint,
    column: Option<&str>,
) -> Result<ConstraintDefinition> {
    let kind = definition.contype.trim_start_matches("CONSTR_");
    check_storage(&[], "", &definition.indexspace)?;
    reject(&[(
        !definition.is_enforced && matches!(kind, "CHECK" | "FOREIGN"),
        "NOT ENFORCED",
    )])?;
    let columns =
        |listed: &ast::Names| column.map_or_else(|| listed.to_vec(), |name| vec![name.to_owned()]);
    let deferral = Deferral {
        deferrable: definition.deferrable,
        initially_deferred: definition.initdeferred,
    };
    let name = Some(definition.conname.clone()).filter(|name| !name.is_empty());
    let validate = !definition.skip_validation;
    let is_private = definition.is_no_inherit;
    let (columns, rule) = match kind {
        "EXCLUSION" => {
            let (shape, operators) = indexes::exclusion(definition)?;
            (
                Vec::new(),
                Rule::Exclusion(Box::new(ExclusionDefinition {
                    shape,
                    operators,
                    deferral,
                })),
            )
        }
        "CHECK" => (Vec::new(), Rule::Check(definition.raw_expr)),
        "PRIMARY" | "UNIQUE" => (
            columns(&definition.keys),
            Rule::Unique(UniqueKey {
                primary: kind == "PRIMARY",
                deferral,
                parameters: indexes::parameters("btree", &definition.options)?,
                included: definition.including.to_vec(),
                nulls_not_distinct: definition.nulls_not_distinct,
                index: Some(definition.indexname).filter(|name| !name.is_empty()),
            }),
        ),
        "FOREIGN" => (
            columns(&definition.fk_attrs),
            Rule::References(reference(&definition)),
        ),
        _ => return Err(Error::unsupported("NOT NULL as a table constraint")),
    };
    Ok(ConstraintDefinition {
        name,
        columns,
        rule,
        validate,
        is_private,
    })
}

fn reference(definition: &ast::Constraint) -> Reference {
    let action = |code: &str| match code {
        "r" => ReferentialAction::Restrict,
        "c" => ReferentialAction::Cascade,
        "n" => ReferentialAction::SetNull,
        "d" => ReferentialAction::SetDefault,
        _ => ReferentialAction::NoAction,
    };
    Reference {
        table: Name::from(&definition.pktable),
        columns: definition.pk_attrs.to_vec(),
        on_delete: action(&definition.fk_del_action),
        delete_set_columns: definition.fk_del_set_cols.to_vec(),
        on_update: action(&definition.fk_upd_action),
        match_full: definition.fk_matchtype == "f",
        deferrable: definition.deferrable,
        initially_deferred: definition.initdeferred,
    }
}
