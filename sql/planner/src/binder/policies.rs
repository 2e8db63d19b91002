//! Turns row-level security policies into conditions.

use std::sync::Arc;

use sql_types::{Error, Result, Type, sqlstate};

use super::Binder;
use crate::metadata::Table;
use crate::{AccessKind, Expr, TableScan, definition};

impl Binder<'_> {
    /// The condition that the existing or the new rows of a scan must meet, unless the user or the
    /// owner of the view is exempt.
    pub(super) fn policy(
        &mut self,
        scan: &TableScan,
        through_view: Option<Arc<Table>>,
        kind: AccessKind,
        is_new: bool,
    ) -> Result<Option<Expr>> {
        let table = &scan.table;
        if self.notes.is_some() || !self.catalog.objects().options(table.oid).has_row_security {
            return Ok(None);
        }
        let Some(policies) = self.catalog.policies(table, through_view.as_deref())? else {
            return Ok(None);
        };
        let mut permissive = Vec::new();
        let mut restrictive = Vec::new();
        for policy in policies
            .iter()
            .filter_map(|object| object.policy())
            .filter(|policy| policy.applies_to(kind))
        {
            if let Some(stored) = policy
                .with_check
                .as_ref()
                .filter(|_| is_new)
                .or(policy.using.as_ref())
            {
                let outer = std::mem::replace(&mut self.view, through_view.clone());
                let condition = self.policy_condition(scan, stored);
                self.view = outer;
                if policy.is_permissive {
                    &mut permissive
                } else {
                    &mut restrictive
                }
                .push(condition?);
            }
        }
        restrictive.push(Expr::or(permissive));
        Ok(Some(without_join(Expr::and(restrictive))))
    }

    fn policy_condition(&mut self, scan: &TableScan, stored: &str) -> Result<Expr> {
        let table = &scan.table;
        let reads_others = definition::references(stored)
            .keys()
            .any(|oid| self.catalog.relation_by_oid(*oid).is_some());
        if reads_others && self.secured.contains(&table.oid) {
            return Err(Error::new(
                sqlstate::INVALID_OBJECT_DEFINITION,
                format!(
                    "infinite recursion detected in policy for relation \"{}\"",
                    table.name
                ),
            ));
        }
        self.secured.push(table.oid);
        let condition = self.isolated(stored, |binder| {
            let (first, mut scope) = binder.table_scope(table, table.name.clone());
            // A policy needs no privilege on its own table.
            binder.accesses.pop();
            for item in scope
                .columns
                .iter_mut()
                .chain(&mut scope.relations[0].columns)
            {
                item.source = None;
                item.expr = Expr::column(
                    scan.first + item.expr.as_column().unwrap_or(first) - first,
                    item.expr.ty,
                );
            }
            binder.level.scopes.push(scope);
            binder.condition(
                &sql_syntax::parse_expr(&definition::to_bind(stored, table, binder.catalog))?,
                "POLICY",
            )
        });
        self.secured.pop();
        Ok(Expr::and(Vec::from_iter(condition?)))
    }
}

/// As a join, a subquery would be applied after the statement's own conditions, which could then
/// reveal hidden rows.
pub(super) fn without_join(condition: Expr) -> Expr {
    if condition.tests_membership() {
        condition.or_else(Expr::literal(false, Type::Bool))
    } else {
        condition
    }
}
