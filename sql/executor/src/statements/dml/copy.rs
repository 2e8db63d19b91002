//! The tables and columns of `COPY`.

use std::sync::Arc;

use sql_planner::Expr;
use sql_planner::binder::bind_scalar;
use sql_planner::metadata::{Privilege, Table};
use sql_planner::objects::Event;
use sql_syntax::ast;
use sql_types::{Datum, NO_TYPMOD, Result};

use super::insert::complete_rows;
use super::{Returning, Target};
use crate::catalog::rules::CONDITION;
use crate::evaluation::Context;
use crate::foundation::{Field, Row};
use crate::statements::ddl::column_positions;
use crate::syntax::{Name, ObjectKind};

/// The positions of the columns that `COPY` names. Without a list, they are all that are not
/// generated.
pub(crate) fn copied_columns(table: &Table, names: &[String]) -> Result<Vec<usize>> {
    if names.is_empty() {
        return Ok(table
            .visible_columns()
            .filter(|(_, column)| column.generated.is_none())
            .map(|(position, _)| position)
            .collect());
    }
    let positions = column_positions(table, names)?;
    if let Some(column) = positions
        .iter()
        .map(|position| &table.columns[*position])
        .find(|column| column.generated.is_some())
    {
        bail!(
            INVALID_COLUMN_REFERENCE,
            "column \"{}\" is a generated column",
            column.name
        );
    }
    Ok(positions)
}

/// A `COPY FROM` in progress.
pub struct CopyIn {
    target: Box<Target>,
    columns: Arc<[Field]>,
    positions: Vec<usize>,
    /// `WHERE`, over the table's row.
    filter: Option<Expr>,
    count: u64,
}

impl CopyIn {
    pub(crate) fn new(
        context: &Context,
        name: &Name,
        columns: &[String],
        filter: Option<&ast::Node>,
    ) -> Result<Self> {
        let table = context.require_relation(name)?;
        let kind = ObjectKind::of(&table);
        ensure!(
            kind == ObjectKind::Table,
            WRONG_OBJECT_TYPE,
            "cannot copy to {kind} \"{name}\""
        );
        let positions = copied_columns(&table, columns)?;
        context.require_column_privilege(&table, Privilege::Insert, &positions)?;
        context.require_writable("COPY FROM")?;
        ensure!(
            !context.is_restricted(context.user(), &table),
            FEATURE_NOT_SUPPORTED,
            "COPY FROM is not supported with row-level security"
        );
        let filter = filter.map(|filter| bind_scalar(filter, Some(&table), CONDITION, context));
        let filter = filter.transpose()?;
        let is_generated = |position: usize| {
            table
                .columns
                .get(position)
                .is_none_or(|own| own.generated.is_some())
        };
        ensure!(
            !filter.iter().flat_map(Expr::columns).any(is_generated),
            INVALID_COLUMN_REFERENCE,
            "generated columns are not supported in COPY FROM WHERE conditions"
        );
        let fields = positions.iter().map(|&position| {
            let column = &table.columns[position];
            let (ty, typmod) = column.ty.base_with(column.typmod);
            Field {
                typmod,
                ..Field::new(position, &column.name, ty)
            }
        });
        // The statement cannot be replanned once data arrives, so it takes all of its table locks
        // now.
        let rules = context.catalog().rules(table.oid)?;
        for member in context
            .catalog()
            .family(table.oid)
            .into_iter()
            .filter_map(|oid| context.catalog().table(oid))
        {
            context.guard(member.oid);
            member
                .foreign_keys()
                .for_each(|(_, key)| context.guard_to_lock(key.table));
        }
        let target = Box::new(Target::new(
            context,
            rules,
            Arc::default(),
            &[Event::Insert],
            Vec::new(),
        )?);
        Ok(Self {
            columns: fields.collect(),
            target,
            positions,
            filter,
            count: 0,
        })
    }

    /// The columns that each row supplies.
    pub fn columns(&self) -> &Arc<[Field]> {
        &self.columns
    }

    /// The name of the target table.
    pub fn table(&self) -> &str {
        &self.target.rules.table.name
    }

    pub(crate) async fn write(&mut self, rows: Vec<Row>) -> Result<()> {
        if !self.target.rules.inserts_row_by_row(&self.positions) {
            return self.write_together(rows).await;
        }
        for row in rows {
            self.write_together(vec![row]).await?;
        }
        Ok(())
    }

    async fn write_together(&mut self, mut rows: Vec<Row>) -> Result<()> {
        let modified = Vec::from_iter(
            self.columns
                .iter()
                .enumerate()
                .filter(|(_, column)| column.typmod != NO_TYPMOD),
        );
        for row in &mut rows {
            for &(index, column) in &modified {
                row[index] = std::mem::take(&mut row[index]).apply_typmod(
                    column.ty,
                    column.typmod,
                    false,
                )?;
            }
        }
        let context = self.target.context.clone();
        if self
            .positions
            .iter()
            .copied()
            .eq(0..self.target.rules.table.columns.len())
        {
            // Only the place of the key is missing.
            rows.iter_mut().for_each(|row| row.push(Datum::Null));
        } else {
            rows = complete_rows(&context, &self.target.rules, &self.positions, rows).await?;
        }
        if let Some(filter) = &self.filter {
            for row in std::mem::take(&mut rows) {
                if context.passes(Some(filter), &row).await? {
                    rows.push(row);
                }
            }
        }
        let mut returning = Returning::new(&context, &[]);
        self.target
            .insert(rows, None, &mut returning)
            .await
            .map(|()| self.count += returning.count)
    }

    pub(crate) async fn finish(self) -> Result<u64> {
        self.target.finish().await.map(|()| self.count)
    }
}
