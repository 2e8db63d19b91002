//! The system columns. Rows have neither an address nor a transaction number here, so `ctid` and
//! `xmin` are computed from the storage key and the values.

use sql_types::{Datum, Result, Type};

use super::fields::typed_call;
use super::scope::{Item, Relation};
use super::{Binder, reject};
use crate::metadata::TableKind;
use crate::{Expr, ExprKind, ctid};

/// A system column, and the ordinary ones that it reveals something about.
pub(super) struct SystemColumn {
    pub(super) value: Expr,
    pub(super) inputs: Vec<Item>,
}

impl Binder<'_> {
    pub(super) fn system_column(
        &self,
        relation: &Relation,
        name: &str,
    ) -> Option<Result<SystemColumn>> {
        let table = relation.table.as_ref()?;
        let is_system = matches!(table.kind, TableKind::System);
        let key = match relation
            .key
            .filter(|_| !matches!(table.kind, TableKind::View(_)) && !is_system)
        {
            Some(id) => Expr::column(id, Type::Bytea),
            None if is_system && name != "ctid" => {
                Expr::literal(Datum::Bytea([].into()), Type::Bytea)
            }
            None => return None,
        };
        let version = || {
            ctid::of_row(
                key.clone(),
                relation.columns.iter().map(|column| column.expr.clone()),
            )
        };
        let number = || typed_call("pg_row_version", vec![version()?], Type::Oid);
        let value = match name {
            "tableoid" if is_system => Ok(Expr::literal(table.oid, Type::Oid)),
            "tableoid" => typed_call("pg_row_table", vec![key.clone()], Type::Oid),
            "ctid" => version(),
            "xmin" => number(),
            "xmax" => number().map(|number| {
                let replaces = self
                    .replaces_row
                    .iter()
                    .filter(|(target, _)| relation.key == Some(*target));
                let mut branches = vec![
                    key.clone().null_test(),
                    Expr::literal(Datum::Null, Type::Oid),
                ];
                branches.extend(
                    replaces.flat_map(|(_, condition)| [condition.clone(), number.clone()]),
                );
                branches.push(Expr::literal(0_u32, Type::Oid));
                Expr::new(ExprKind::Case, branches, Type::Oid)
            }),
            _ => return None,
        };
        let inputs = if name == "tableoid" {
            Vec::new()
        } else {
            relation.columns.clone()
        };
        let is_allowed = reject(&[(
            self.notes.is_some(),
            "a system column in a stored definition",
        )]);
        Some(
            is_allowed
                .and(value)
                .map(|value| SystemColumn { value, inputs }),
        )
    }

    pub(super) fn read_system_column(&mut self, column: SystemColumn) -> Expr {
        column
            .inputs
            .into_iter()
            .for_each(|item| _ = self.read(item));
        column.value
    }
}
