//! Binds `MERGE`.

use std::collections::BTreeMap;

use sql_syntax::ast;
use sql_types::{Error, Result};

use super::target::Destination;
use super::{Binder, reject};
use crate::effects::{Merge, MergeAction, Subject};
use crate::objects::Event;
use crate::{AccessKind, Assignment, Expr, JoinKind, Node, OutputColumn, Plan, Query};

impl Binder<'_> {
    /// Returns the source joined to the target, and what to do with its rows.
    pub(super) fn merge(&mut self, merge: &ast::MergeStmt) -> Result<(Query, Merge)> {
        let mut kinds = Vec::new();
        let mut subjects = Vec::new();
        for clause in &merge.merge_when_clauses {
            let (kind, checked) = match clause.command_type.as_str() {
                "CMD_INSERT" => (AccessKind::Insert, &[Subject::Inserted][..]),
                "CMD_UPDATE" => (
                    AccessKind::Update,
                    &[Subject::ToUpdate, Subject::Updated][..],
                ),
                "CMD_DELETE" => (AccessKind::Delete, &[Subject::ToDelete][..]),
                _ => (AccessKind::Select, &[][..]),
            };
            kinds.push(kind);
            subjects.extend(checked);
        }
        let (destination, scope) = self.destination(&merge.relation, &kinds)?;
        self.note_heirs(&merge.relation, &destination);
        reject(&[
            (destination.named.view().is_some(), "MERGE into a view"),
            (
                merge
                    .with_clause
                    .as_ref()
                    .is_some_and(|with| with.recursive),
                "WITH RECURSIVE in MERGE",
            ),
        ])?;
        self.define_ctes(merge.with_clause.as_ref(), merge)?;
        let source = self.joined_relations(scope, std::slice::from_ref(&merge.source_relation))?;
        let mut condition = Expr::and(Vec::from_iter(
            self.condition(&merge.join_condition, "JOIN/ON")?,
        ));
        let mut actions: Vec<MergeAction> = Vec::new();
        for clause in &merge.merge_when_clauses {
            reject(&[(
                clause.match_kind.ends_with("BY_SOURCE"),
                "WHEN NOT MATCHED BY SOURCE",
            )])?;
            let is_matched = clause.match_kind == "MERGE_WHEN_MATCHED";
            if actions
                .iter()
                .any(|earlier| earlier.is_matched == is_matched && earlier.condition.is_none())
            {
                return Err(Error::syntax(
                    "unreachable WHEN clause specified after unconditional WHEN clause",
                ));
            }
            actions.push(self.with_visible(1 + usize::from(is_matched), |binder| {
                binder.merge_action(&destination, clause, is_matched)
            })?);
        }
        let policy = self.policies_for(&destination, AccessKind::Select, false)?;
        self.finish_destination(&destination, &subjects)?;

        let target = Plan::leaf(Node::Scan(destination.scan()))
            .filter(policy.into_iter().chain(destination.filters.clone()));
        let inserts = actions.iter().any(|action| !action.is_matched);
        let plan = source.join(
            if inserts {
                JoinKind::Left
            } else {
                JoinKind::Inner
            },
            target,
            vec![condition.clone()],
        );
        let exprs = actions.iter_mut().flat_map(
            |MergeAction {
                 condition, change, ..
             }| {
                change
                    .iter_mut()
                    .flat_map(|(_, assignments)| assignments)
                    .filter_map(|assignment| assignment.value.as_mut())
                    .chain(condition)
            },
        );
        let exprs: Vec<_> = exprs.chain([&mut condition]).collect();
        let mut columns = BTreeMap::from_iter(destination.scan().columns());
        columns.extend(exprs.iter().flat_map(|expr| expr.typed_columns()));
        let layout: Vec<_> = columns.keys().copied().collect();
        exprs.into_iter().for_each(|expr| expr.reposition(&layout));
        let columns = columns
            .into_iter()
            .map(|(id, ty)| OutputColumn::new(id, "", ty))
            .collect();
        Ok((
            Query { plan, columns },
            Merge {
                table: destination.table,
                condition,
                actions,
            },
        ))
    }

    fn merge_action(
        &mut self,
        destination: &Destination,
        clause: &ast::MergeWhenClause,
        is_matched: bool,
    ) -> Result<MergeAction> {
        let condition = self.condition(&clause.condition, "MERGE WHEN conditions")?;
        let change: Option<(Event, Vec<Assignment>)> = match clause.command_type.as_str() {
            "CMD_UPDATE" => Some((
                Event::Update,
                self.assignments(destination, &clause.target_list)?,
            )),
            "CMD_DELETE" => Some((Event::Delete, Vec::new())),
            "CMD_INSERT" => {
                let values = self.values_or_defaults(&clause.values, "VALUES")?;
                Some((
                    Event::Insert,
                    self.inserted_row(destination, &clause.target_list, values, clause.r#override)?,
                ))
            }
            _ => None,
        };
        Ok(MergeAction {
            is_matched,
            condition,
            change,
        })
    }
}
