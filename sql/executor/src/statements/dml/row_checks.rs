//! Computes the generated columns of a row, and checks the constraints that concern only that row.

use sql_planner::metadata::Table;
use sql_types::{Datum, Error, Result, Type};

use crate::catalog::rules::Rules;
use crate::evaluation::Context;

impl Rules {
    pub(in crate::statements) fn compute_generated(
        &self,
        context: &Context,
        row: &mut [Datum],
    ) -> Result<()> {
        for (position, expr) in &self.generated {
            row[*position] = expr.eval(row, &context.eval())?;
        }
        Ok(())
    }

    /// Computes one column, if it is generated.
    pub(in crate::statements) fn compute_column(
        &self,
        context: &Context,
        row: &mut [Datum],
        position: usize,
    ) -> Result<()> {
        if let Some((_, expr)) = self.generated.iter().find(|(own, _)| *own == position) {
            row[position] = expr.eval(row, &context.eval())?;
        }
        Ok(())
    }

    /// Enforces everything but keys on a new version of a row.
    pub(in crate::statements) fn check(&self, context: &Context, row: &[Datum]) -> Result<()> {
        self.check_domains(context, row)?;
        self.check_constraints(context, row, |_| true)?;
        self.check_bounds(context, row)
    }

    pub(in crate::statements) fn check_domains(
        &self,
        context: &Context,
        row: &[Datum],
    ) -> Result<()> {
        self.constrained.iter().try_for_each(|position| {
            context.check_domains(self.table.columns[*position].ty, &row[*position])
        })
    }

    /// Enforces `NOT NULL`, and the `CHECK` constraints whose names are `selected`.
    pub(in crate::statements) fn check_constraints(
        &self,
        context: &Context,
        row: &[Datum],
        selected: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let table = &*self.table;
        let reject = |error| Err(self.rejection(context, row, error));
        let relation = &table.name;
        for (position, (column, value)) in table.columns.iter().zip(row).enumerate() {
            if column.not_null && value.is_null() && !context.is_unread(table, row, position) {
                let name = &column.name;
                let error = error!(
                    NOT_NULL_VIOLATION,
                    "null value in column \"{name}\" of relation \"{relation}\" violates not-null \
                     constraint"
                );
                return reject(error.with_column(name));
            }
        }
        for (name, condition) in &self.checks {
            if selected(name) && condition.eval(row, &context.eval())?.as_bool() == Some(false) {
                let error = error!(
                    CHECK_VIOLATION,
                    "new row for relation \"{relation}\" violates check constraint \"{name}\""
                );
                return reject(error.with_constraint(name));
            }
        }
        Ok(())
    }

    pub(in crate::statements) fn check_bounds(
        &self,
        context: &Context,
        row: &[Datum],
    ) -> Result<()> {
        if context.is_within_bounds(self, row)? {
            return Ok(());
        }
        let error = error!(
            CHECK_VIOLATION,
            "new row for relation \"{}\" violates partition constraint", self.table.name
        );
        Err(self.rejection(context, row, error))
    }

    fn rejection(&self, context: &Context, row: &[Datum], error: Error) -> Error {
        let values = self.table.visible_columns().map(|(position, column)| {
            if context.is_unread(&self.table, row, position) {
                "...".to_owned()
            } else {
                format_values(context, std::iter::once((&row[position], column.ty)))
            }
        });
        let values = Vec::from_iter(values).join(", ");
        context.violation(
            error,
            &self.table,
            format!("Failing row contains ({values})."),
        )
    }
}

impl Context {
    /// Attributes an error to a table. The detail reveals stored values, so it needs the right to
    /// read every row.
    pub(in crate::statements) fn violation(
        &self,
        error: Error,
        table: &Table,
        detail: String,
    ) -> Error {
        let error = error.with_schema(&table.schema).with_table(&table.name);
        if self.has_privilege(self.user(), table, sql_planner::metadata::Privilege::Select)
            && !self.is_restricted(self.user(), table)
        {
            error.with_detail(detail)
        } else {
            error
        }
    }
}

pub(crate) fn format_values<'a>(
    context: &Context,
    values: impl Iterator<Item = (&'a Datum, Type)>,
) -> String {
    values
        .map(|(value, ty)| {
            if value.is_null() {
                "null".to_owned()
            } else {
                value.to_text(ty, context)
            }
        })
        .collect::<Vec<_>>()
        .join(", ")
}
