//! Creating schemas, tables and views, and refreshing materialized views.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use sql_planner::schema::{Column, Grants, Oid, Privilege, Schema, Table, TableKind, View, ViewSource};
use sql_planner::{Bound, BoundStatement, bind_query, parse_query};
use sql_types::{Error, Result};

use super::Editor;
use super::columns::push_column;
use crate::context::is_system_schema;
use crate::dml::Writer;
use crate::plan::QueryPlan;
use crate::syntax::{ColumnDefinition, ConstraintDefinition, Name, ObjectKind, QueryDefinition, RelationDefinition, Role, Rule};
use crate::{Context, lock, sql_text};

const RELATIONS_MAX: usize = 20_000;

impl Editor {
    pub(super) async fn create_schema(&mut self, name: &str, owner: &Role, if_not_exists: bool) -> Result<()> {
        let owner = self.context.new_owner(owner).await?;
        ensure!(!name.starts_with("pg_"), RESERVED_NAME, "unacceptable schema name \"{name}\"");
        if self.skip_if(if_not_exists, self.require_new_schema_name(name))?.is_some() {
            self.save_schema(Schema { oid: self.new_oid().await?, name: name.to_owned(), owner, grants: Grants::new(), comment: None })?;
        }
        Ok(())
    }

    pub(super) fn require_new_schema_name(&self, name: &str) -> Result<()> {
        let database = self.context.catalog().database();
        ensure!(self.context.acts_as(&database.owner), INSUFFICIENT_PRIVILEGE, "permission denied for database {}", database.name);
        ensure!(self.catalog().schema(name).is_none() && !is_system_schema(name), DUPLICATE_SCHEMA, "schema \"{name}\" already exists");
        Ok(())
    }

    pub(super) async fn create_relation(
        &mut self,
        name: &Name,
        if_not_exists: bool,
        definition: &RelationDefinition,
    ) -> Result<Option<u64>> {
        let schema = self.context.searched_schemas(name.schema.as_deref()).first().map(ToString::to_string);
        let schema = schema.ok_or_else(|| error!(INVALID_SCHEMA_NAME, "no schema has been selected to create in"))?;
        self.context.require_schema(&schema, Privilege::Create)?;
        let unused = self.require_unused_name(&schema, &name.name);
        if let (Err(_), RelationDefinition::Query(query @ QueryDefinition { replace: true, .. })) = (&unused, definition) {
            let (view, _) = self.owned(&Name { schema: Some(schema), name: name.name.clone() }, &[ObjectKind::View])?;
            return self.create_from_query(view, query).await;
        }
        if self.skip_if(if_not_exists, unused)?.is_none() {
            return Ok(None);
        }
        let table = self.new_relation(schema, name.name.clone()).await?;
        match definition {
            RelationDefinition::Table(columns, constraints) => self.create_table(table, columns, constraints).await.map(|()| None),
            RelationDefinition::Sequence(options) => self.create_sequence(table, options, None).await.map(|()| None),
            RelationDefinition::Query(query) => self.create_from_query(table, query).await,
        }
    }

    pub(super) async fn new_relation(&mut self, schema: String, name: String) -> Result<Table> {
        ensure!(
            self.catalog().tables().count() < RELATIONS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "a database can have at most {RELATIONS_MAX} relations"
        );
        let oid = self.new_storage().await?;
        self.locked.insert(oid);
        Ok(Table { oid, schema, name, owner: self.context.user().to_owned(), storage: oid, ..Table::default() })
    }

    async fn create_table(&mut self, mut table: Table, columns: &[ColumnDefinition], constraints: &[ConstraintDefinition]) -> Result<()> {
        let oid = table.oid;
        self.define_columns(&mut table, columns).await?;
        self.save(table).await?;
        // A foreign key may reference a key of the same table.
        let mut constraints: Vec<_> = constraints.iter().collect();
        constraints.sort_by_key(|constraint| match constraint.rule {
            Rule::Unique { primary } => u8::from(!primary),
            Rule::Check(_) | Rule::References(_) => 2,
        });
        let mut keys = BTreeSet::new();
        for constraint in constraints {
            let is_redundant = match constraint.rule {
                Rule::Unique { primary } => !keys.insert(&constraint.columns) && !primary && constraint.name.is_none(),
                _ => false,
            };
            if !is_redundant {
                self.add_constraint(oid, constraint).await?;
            }
        }
        self.catalog().rules(oid).map(drop)
    }

    /// `table` has columns already if it is a view being replaced.
    async fn create_from_query(&mut self, mut table: Table, definition: &QueryDefinition) -> Result<Option<u64>> {
        let (bound, mut view) = bind_view(&self.context, &sql_text::render(*definition.query.clone()))?;
        ensure!(bound.parameters.is_empty(), FEATURE_NOT_SUPPORTED, "a parameter in the definition of a relation is not supported");
        ensure!(definition.columns.len() <= bound.columns.len(), SYNTAX_ERROR, "too many column names were specified");
        let is_recursive = bound.accesses.iter().any(|access| access.relation == table.oid);
        ensure!(!is_recursive, INVALID_OBJECT_DEFINITION, "infinite recursion detected in view \"{}\"", table.name);
        ensure!(table.columns.len() <= bound.columns.len(), INVALID_TABLE_DEFINITION, "cannot drop columns from view");
        for (position, output) in bound.columns.iter().enumerate() {
            let new = Column { typmod: output.typmod, ..Column::new(definition.columns.get(position).unwrap_or(&output.name), output.ty) };
            match table.columns.get(position) {
                Some(old) if (&old.name, old.ty, old.typmod) == (&new.name, new.ty, new.typmod) => {}
                Some(old) => bail!(INVALID_TABLE_DEFINITION, "cannot change the name or type of view column \"{}\"", old.name),
                None => push_column(&mut table, new)?,
            }
        }
        view.populated = definition.with_data || definition.kind == ObjectKind::View;
        table.kind = match definition.kind {
            ObjectKind::View => TableKind::View(view),
            ObjectKind::MaterializedView => TableKind::MaterializedView(view),
            _ => TableKind::Table,
        };
        let oid = table.oid;
        self.save(table).await?;
        if definition.with_data { self.populate(oid, &bound).await.map(Some) } else { Ok(None) }
    }

    pub(super) async fn refresh(&mut self, name: &Name, with_data: bool) -> Result<()> {
        let (mut table, _) = self.owned_object(name)?;
        let TableKind::MaterializedView(view) = &mut table.kind else {
            bail!(FEATURE_NOT_SUPPORTED, "\"{name}\" is not a materialized view")
        };
        view.populated = with_data;
        let (oid, query) = (table.oid, parse_query(&view.query)?);
        let mut bound = bind_query(&query, &Resolver { context: &self.context, view: Some(&table), found: Mutex::default() })?;
        bound.accesses.iter_mut().for_each(|access| access.through_view = access.through_view.or(Some(oid)));
        self.replace_storage(table).await?;
        if with_data { self.populate(oid, &bound).await.map(drop) } else { Ok(()) }
    }

    async fn populate(&self, oid: Oid, bound: &Bound) -> Result<u64> {
        let BoundStatement::Query(query) = &bound.statement else { return Err(Error::unsupported("creating a relation from DML")) };
        self.context.authorize(&bound.accesses).await?;
        let (mut rows, mut count) = (QueryPlan::new(&self.catalog(), query)?.run(&self.context).await?, 0);
        while let Some(batch) = rows.next_batch().await? {
            count += batch.len() as u64;
            Writer::load(&self.context, &self.catalog().rules(oid)?, batch).await?;
        }
        Ok(count)
    }
}

fn bind_view(context: &Context, text: &str) -> Result<(Bound, View)> {
    let resolver = Resolver { context, view: None, found: Mutex::default() };
    let mut query = parse_query(text)?;
    let bound = bind_query(&query, &resolver)?;
    sql_text::fix_literals(context, &mut query, bound.literal_casts.iter())?;
    let mut sources = Vec::new();
    for ((schema, name), table) in std::mem::take(&mut *lock(&resolver.found)) {
        context.require_schema(&table.schema, Privilege::Usage)?;
        let accesses = bound.accesses.iter().filter(|access| access.relation == table.oid && access.through_view.is_none());
        let used_columns = accesses.flat_map(|access| access.columns.iter().copied()).collect();
        let columns = table.columns.iter().map(|column| (!column.dropped).then(|| column.name.clone())).collect();
        sources.push(ViewSource { schema, name, oid: table.oid, columns, used_columns });
    }
    Ok((bound, View { query: sql_text::render(query), sources, populated: false }))
}

type WrittenName = (Option<String>, String);

/// Resolves the names in a view's own query: as stored in `view`, or else by the search path. Records the user relations found.
struct Resolver<'a> {
    context: &'a Context,
    view: Option<&'a Table>,
    found: Mutex<BTreeMap<WrittenName, Arc<Table>>>,
}

impl sql_planner::Catalog for Resolver<'_> {
    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        let table = self.view.map_or_else(|| self.context.resolve(schema, name), |view| self.relation_in_view(view, schema, name))?;
        if !is_system_schema(&table.schema) {
            lock(&self.found).insert((schema.map(str::to_owned), name.to_owned()), table.clone());
        }
        Some(table)
    }

    fn relation_in_view(&self, view: &Table, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        self.context.relation_in_view(view, schema, name)
    }
}
