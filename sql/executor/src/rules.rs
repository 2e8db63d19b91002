//! A table's stored expressions in bound form: defaults, checks and index keys.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::binder::bind_stored;
use sql_planner::definition::{self, Style};
use sql_planner::schema::{Column, ConstraintKind, Index, IndexValue, Oid, Table};
use sql_planner::{Expr, ExprKind};
use sql_types::{Datum, Error, NO_TYPMOD, Result, Type};

use crate::dml::Link;
use crate::{Catalog, Context, layout};

pub(crate) const CONDITION: Option<(Type, i32)> = Some((Type::Bool, NO_TYPMOD));

/// What reading and writing a table needs, cached per catalog.
pub(crate) struct Rules {
    pub(crate) table: Arc<Table>,
    /// In the order of `table.indexes`.
    pub(crate) indexes: Vec<BoundIndex>,
    /// By column position.
    pub(crate) defaults: Vec<Option<ColumnDefault>>,
    /// Several defaults may use one sequence, so they must be evaluated row by row.
    pub(crate) defaults_interact: bool,
    /// The table's own foreign keys.
    pub(crate) outgoing: Vec<Arc<Link>>,
    /// The foreign keys that reference it.
    pub(crate) incoming: Vec<Arc<Link>>,
    generated: Vec<(usize, Expr)>,
    /// Sorted by name, the order in which PostgreSQL checks them.
    checks: Vec<(String, Expr)>,
}

pub(crate) enum ColumnDefault {
    /// A plain `nextval`, whose values can be fetched in bulk.
    Sequence(Arc<Table>),
    Expression(Expr),
}

pub(crate) struct BoundIndex {
    pub(crate) definition: Index,
    pub(crate) keys: Vec<Expr>,
    pub(crate) predicate: Option<Expr>,
}

/// A row's key in one index.
#[derive(PartialEq)]
pub(crate) struct IndexEntry {
    pub(crate) key: Bytes,
    /// Whether another row could have the same key, which would violate the index.
    pub(crate) unique: bool,
}

impl Rules {
    pub(crate) fn compile(catalog: &Catalog, table: Arc<Table>) -> Result<Self> {
        let (mut generated, mut checks) = (Vec::new(), Vec::new());
        for (position, column) in table.visible_columns() {
            if let Some(text) = &column.generated {
                generated.push((position, bind_stored(text, &table, Some((column.ty, column.typmod)))?));
            }
        }
        for constraint in &table.constraints {
            if let ConstraintKind::Check(text) = &constraint.kind {
                checks.push((constraint.name.clone(), bind_stored(text, &table, CONDITION)?));
            }
        }
        checks.sort_by(|a, b| a.0.cmp(&b.0));
        let defaults: Vec<_> = table.columns.iter().map(|column| bind_default(catalog, &table, column)).collect::<Result<_>>()?;
        let mut sequences = HashSet::new();
        let defaults_interact = defaults.iter().flatten().any(|default| match default {
            ColumnDefault::Sequence(sequence) => !sequences.insert(sequence.oid),
            ColumnDefault::Expression(expr) => uses_sequence(expr),
        });
        let incoming = catalog.references_to(table.oid).into_iter().map(|(child, constraint, _)| Link::new(catalog, child, constraint));
        Ok(Self {
            indexes: table.indexes.iter().map(|index| BoundIndex::new(&table, index)).collect::<Result<_>>()?,
            defaults,
            defaults_interact,
            outgoing: table.foreign_keys().map(|(constraint, _)| Link::new(catalog, &table, constraint)).collect::<Result<_>>()?,
            incoming: incoming.collect::<Result<_>>()?,
            generated,
            checks,
            table,
        })
    }

    /// Everything that writing a row may evaluate.
    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Expr> {
        let defaults =
            self.defaults.iter().filter_map(|default| if let Some(ColumnDefault::Expression(expr)) = default { Some(expr) } else { None });
        let named = self.generated.iter().map(|(_, expr)| expr).chain(self.checks.iter().map(|(_, expr)| expr));
        defaults.chain(named).chain(self.indexes.iter().flat_map(BoundIndex::expressions))
    }

    pub(crate) fn compute_generated(&self, context: &Context, row: &mut [Datum]) -> Result<()> {
        for (position, expr) in &self.generated {
            row[*position] = expr.eval(row, &context.eval())?;
        }
        Ok(())
    }

    /// Enforces `NOT NULL` and the `CHECK` constraints whose names are `selected`.
    pub(crate) fn check(&self, context: &Context, row: &[Datum], selected: impl Fn(&str) -> bool) -> Result<()> {
        let table = &*self.table;
        let reject = |error| {
            let values = format_values(context, table.visible_columns().map(|(position, column)| (&row[position], column.ty)));
            Err(context.violation(error, table, format!("Failing row contains ({values}).")))
        };
        let relation = &table.name;
        for (Column { name, not_null, .. }, value) in table.columns.iter().zip(row) {
            if *not_null && value.is_null() {
                let error =
                    error!(NOT_NULL_VIOLATION, "null value in column \"{name}\" of relation \"{relation}\" violates not-null constraint");
                return reject(error.with_column(name));
            }
        }
        for (name, condition) in &self.checks {
            if selected(name) && condition.eval(row, &context.eval())?.as_bool() == Some(false) {
                let error = error!(CHECK_VIOLATION, "new row for relation \"{relation}\" violates check constraint \"{name}\"");
                return reject(error.with_constraint(name));
            }
        }
        Ok(())
    }
}

impl BoundIndex {
    pub(crate) fn new(table: &Table, index: &Index) -> Result<Self> {
        let keys = index.keys.iter().map(|key| match &key.value {
            IndexValue::Column(position) => Ok(Expr::column(*position, table.columns[*position].ty)),
            IndexValue::Expression(text) => bind_stored(text, table, None),
        });
        let keys: Vec<_> = keys.collect::<Result<_>>()?;
        if let Some(key) = keys.iter().find(|key| !key.ty.is_ordered()) {
            bail!(UNDEFINED_OBJECT, "data type {} has no default operator class for access method \"btree\"", key.ty);
        }
        let predicate = index.predicate.as_ref().map(|text| bind_stored(text, table, CONDITION)).transpose()?;
        Ok(Self { definition: index.clone(), keys, predicate })
    }

    /// Whether every row that meets the conditions has an entry. The predicate must appear among them literally.
    pub(crate) fn covers(&self, conjuncts: &[&Expr]) -> bool {
        self.predicate.iter().flat_map(Expr::conjuncts).all(|required| conjuncts.contains(&required))
    }

    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Expr> {
        self.keys.iter().chain(&self.predicate)
    }

    /// The entry for a row stored at `row_key`, unless the predicate excludes it.
    pub(crate) fn entry(&self, context: &Context, row: &[Datum], row_key: &Bytes) -> Result<Option<IndexEntry>> {
        if self.definition.primary {
            return Ok(Some(IndexEntry { key: row_key.clone(), unique: true }));
        }
        if !self.predicate.as_ref().map_or(Ok(true), |predicate| predicate.is_true(row, &context.eval()))? {
            return Ok(None);
        }
        let values = self.values(context, row)?;
        let unique = self.definition.unique && !values.iter().any(Datum::is_null);
        let mut key = layout::key(self.definition.storage, &values);
        if !unique {
            key.extend_from_slice(&row_key[layout::PREFIX_BYTES..]);
        }
        Ok(Some(IndexEntry { key: key.into(), unique }))
    }

    pub(crate) fn duplicate_error(&self, context: &Context, table: &Table, row: &[Datum]) -> Error {
        let Index { name, keys, .. } = &self.definition;
        let labels = keys.iter().map(|key| match &key.value {
            IndexValue::Column(position) => sql_types::quote_ident(&table.columns[*position].name),
            IndexValue::Expression(text) => {
                definition::to_sql(text, table, &Style { relations: &|_| None, class_name: &|_| None, is_pretty: true })
            }
        });
        let values = self.values(context, row).unwrap_or_default();
        let values = format_values(context, values.iter().zip(self.keys.iter().map(|key| key.ty)));
        let error = error!(UNIQUE_VIOLATION, "duplicate key value violates unique constraint \"{name}\"").with_constraint(name);
        context.violation(error, table, format!("Key ({})=({values}) already exists.", labels.collect::<Vec<_>>().join(", ")))
    }

    fn values(&self, context: &Context, row: &[Datum]) -> Result<Vec<Datum>> {
        self.keys.iter().map(|key| key.eval(row, &context.eval())).collect()
    }
}

impl Context {
    /// Attributes an error to a table. The detail reveals stored values, so it needs the `SELECT` privilege.
    pub(crate) fn violation(&self, error: Error, table: &Table, detail: String) -> Error {
        let error = error.with_schema(&table.schema).with_table(&table.name);
        if self.has_privilege(self.user(), table, sql_planner::schema::Privilege::Select) { error.with_detail(detail) } else { error }
    }
}

pub(crate) fn uses_sequence(expr: &Expr) -> bool {
    let is_sequence_function = |name| matches!(name, "nextval" | "currval" | "lastval" | "setval");
    expr.descendants().any(|node| matches!(&node.kind, ExprKind::Call(function) if is_sequence_function(function.name)))
}

fn bind_default(catalog: &Catalog, table: &Table, column: &Column) -> Result<Option<ColumnDefault>> {
    let Some(text) = &column.default else { return Ok(None) };
    let expr = bind_stored(text, table, Some((column.ty, column.typmod)))?;
    let call = if matches!(expr.kind, ExprKind::Cast { .. }) { &expr.args[0] } else { &expr };
    let sequence = match (&call.kind, &call.args[..]) {
        (ExprKind::Call(function), [name]) if function.name == "nextval" && column.ty.is_integer() => {
            name.as_literal().and_then(Datum::as_int)
        }
        _ => None,
    };
    Ok(Some(sequence.and_then(|oid| catalog.table(oid as Oid)).cloned().map_or(ColumnDefault::Expression(expr), ColumnDefault::Sequence)))
}

pub(crate) fn format_values<'a>(context: &Context, values: impl Iterator<Item = (&'a Datum, Type)>) -> String {
    values.map(|(value, ty)| if value.is_null() { "null".to_owned() } else { value.to_text(ty, context) }).collect::<Vec<_>>().join(", ")
}
