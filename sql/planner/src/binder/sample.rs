//! Binds `TABLESAMPLE`. There are no pages to pick, so every method reads the table and picks rows.

use sql_syntax::ast;
use sql_types::{Error, Result, Type, sqlstate};

use super::Binder;
use crate::metadata::TableKind;
use crate::{Expr, Node, Plan, SortKey};

impl Binder<'_> {
    /// `plan` reads the relation whose names were added last.
    pub(super) fn sample(&mut self, plan: Plan, sample: &ast::RangeTableSample) -> Result<Plan> {
        let relation = self.level.scopes.last().map(|scope| &scope.relations[0]);
        let is_stored =
            |kind: &TableKind| matches!(kind, TableKind::Table | TableKind::MaterializedView(_));
        let stored = relation.filter(|own| {
            own.table
                .as_ref()
                .is_some_and(|table| is_stored(&table.kind))
        });
        let key = stored
            .and_then(|own| own.key)
            .ok_or_else(|| Error::unsupported("TABLESAMPLE of a relation that is not stored"))?;

        let method = sample.method.name();
        let counts_rows = method == "system_rows"
            && self
                .catalog
                .objects()
                .extension("tsm_system_rows")
                .is_some();
        if !counts_rows && !matches!(method, "bernoulli" | "system") {
            return Err(Error::new(
                sqlstate::UNDEFINED_OBJECT,
                format!("tablesample method {method} does not exist"),
            ));
        }
        let [amount] = &sample.args[..] else {
            return Err(Error::new(
                "2202H",
                format!("tablesample method {method} requires 1 argument"),
            ));
        };
        let amount = self.sample_argument(
            amount,
            if counts_rows {
                Type::Int8
            } else {
                Type::Float4
            },
        )?;
        let seed = match sample.repeatable.given() {
            Some(_) if counts_rows => {
                return Err(Error::unsupported("REPEATABLE with system_rows"));
            }
            Some(seed) => self.sample_argument(seed, Type::Float8)?,
            None => self.call("random", Vec::new())?,
        };
        if !counts_rows {
            let is_sampled = self.call(
                "pg_row_is_sampled",
                vec![Expr::column(key, Type::Bytea), amount, seed],
            )?;
            return Ok(plan.filter([is_sampled]));
        }
        let count = self.call("pg_sample_size", vec![amount])?;
        let rank = self.new_column();
        let order = SortKey {
            expr: Expr::column(rank, Type::Float8),
            descending: false,
            nulls_first: false,
        };
        Ok(plan
            .map(vec![(rank, seed)])
            .then(Node::Sort(vec![order]))
            .then(Node::Limit(Some(count), None)))
    }

    fn sample_argument(&mut self, argument: &ast::Node, ty: Type) -> Result<Expr> {
        let value =
            self.with_visible(0, |binder| binder.row_independent(argument, "TABLESAMPLE"))?;
        self.require(value, ty, "TABLESAMPLE")
    }
}
