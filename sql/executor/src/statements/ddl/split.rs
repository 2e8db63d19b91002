//! Creates a partition out of part of another. Only the writers of that one wait; all reads and
//! other writes continue.

use std::collections::BTreeSet;

use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::PartitionBound;
use sql_storage::{LockMode, Place};
use sql_syntax::ast;
use sql_types::Result;

use super::Editor;
use super::partitions::conflicts;
use crate::catalog::partitions::{KeyOrder, convert};
use crate::evaluation::query::scan::Cursor;
use crate::foundation::layout::{self, record};
use crate::statements::dml::Writer;

impl Editor {
    /// Takes the bounds of a new partition from the one that has them, and empties that. Returns
    /// its rows.
    pub(super) async fn begin_split(
        &mut self,
        parent: &Table,
        spec: &ast::PartitionBoundSpec,
    ) -> Result<(Table, Cursor)> {
        let catalog = self.catalog();
        let taken = self.bound(parent, spec)?;
        let order = KeyOrder::of(&catalog, parent)?;
        let comparable = order.bound(&taken);
        let siblings = catalog
            .objects()
            .partitions(parent.oid)
            .filter_map(|oid| Some((oid, &self.options(oid).partition_of.as_ref()?.1)));
        let candidates = siblings.filter(|(_, bound)| {
            conflicts(&order.bound(bound), &comparable) || matches!(bound, PartitionBound::Default)
        });
        let source_partition =
            candidates.min_by_key(|(_, bound)| matches!(bound, PartitionBound::Default));
        let Some((oid, rest)) =
            source_partition.and_then(|(oid, bound)| Some((oid, without(bound, &taken, &order)?)))
        else {
            let hint = "Take one end of a range, some values of a list or of the default \
                partition, or a remainder of twice the modulus.";
            return Err(error!(
                INVALID_OBJECT_DEFINITION,
                "the bounds are not part of one partition of \"{}\"", parent.name
            )
            .with_hint(hint));
        };
        let source_partition = self.table(oid)?;
        ensure!(
            self.context.acts_as(&source_partition.owner),
            INSUFFICIENT_PRIVILEGE,
            "must be owner of table {}",
            source_partition.name
        );
        ensure!(
            !catalog.objects().is_partitioned(oid) && catalog.references_to(oid).is_empty(),
            FEATURE_NOT_SUPPORTED,
            "cannot split \"{}\", because it has partitions or a foreign key references it \
             directly",
            source_partition.name
        );
        self.require_no_pending_checks(&source_partition)?;
        // These get new records too, but their writers stay correct until they touch the source.
        // Only other DDL has to wait.
        let others = BTreeSet::from_iter(
            parent
                .foreign_keys()
                .flat_map(|(_, key)| catalog.family(key.table))
                .chain([parent.oid]),
        );
        for other in others.into_iter().filter(|other| *other != oid) {
            self.lock_keys(
                &[layout::catalog_key(record::TABLE, other)],
                LockMode::NoKeyUpdate,
            )
            .await?;
            self.footprint.changed.insert(other);
        }
        let rows = self.scan(oid).await?;
        self.update_options(oid, |options| {
            options.partition_of = Some((parent.oid, rest))
        })
        .await?;
        let current = Place::of_storage(source_partition.storage);
        let place = self
            .choose_place(&source_partition, current)
            .await?
            .unwrap_or(current);
        self.replace_storage_in(place, source_partition.clone())
            .await
            .map(|()| (source_partition, rows))
    }

    /// Stores the source's rows in the partitions to which they now belong. The functions of their
    /// keys run as the source's owner.
    pub(super) async fn finish_split(
        &mut self,
        parent: Oid,
        (source_partition, cursor): (Table, Cursor),
    ) -> Result<()> {
        let caller = self.act_as_owner(&source_partition)?;
        let result = self.distribute(parent, &source_partition, cursor).await;
        self.act_as(caller).and(result)
    }

    async fn distribute(
        &self,
        parent: Oid,
        source_partition: &Table,
        mut cursor: Cursor,
    ) -> Result<()> {
        let parent = self.catalog().rules(parent)?;
        while let Some(rows) = cursor.next(&self.context).await? {
            let routed = rows.into_iter().map(|row| {
                self.context.route(
                    parent.clone(),
                    convert(row, source_partition, &parent.table),
                )
            });
            let mut routed = routed.collect::<Result<Vec<_>>>()?;
            // The new partition may have further columns that are `NOT NULL`.
            routed.iter().try_for_each(|(rules, row)| {
                rules.check_constraints(&self.context, row, |_| false)
            })?;
            routed.sort_by_key(|(rules, _)| rules.table.oid);
            for run in routed.chunk_by_mut(|a, b| a.0.table.oid == b.0.table.oid) {
                let rows = run.iter_mut().map(|(_, row)| std::mem::take(row)).collect();
                Writer::load(&self.context, &run[0].0, rows).await?;
            }
        }
        Ok(())
    }
}

/// What is left of a bound without a part of it, if that is one bound.
fn without(
    whole: &PartitionBound,
    part: &PartitionBound,
    order: &KeyOrder,
) -> Option<PartitionBound> {
    use PartitionBound::{Default, Hash, List, Range};
    let is_below = |a, b| order.limits(a) < order.limits(b);
    match (whole, part) {
        (Default, List(_) | Range(_)) => Some(Default),
        (List(all), List(taken)) => {
            let taken = BTreeSet::from_iter(taken);
            let rest = Vec::from_iter(all.iter().filter(|value| !taken.contains(value)).cloned());
            (!rest.is_empty() && rest.len() + taken.len() == all.len()).then_some(List(rest))
        }
        (Range([lower, upper]), Range([from, to])) if from == lower && is_below(to, upper) => {
            Some(Range([to.clone(), upper.clone()]))
        }
        (Range([lower, upper]), Range([from, to])) if is_below(lower, from) && to == upper => {
            Some(Range([lower.clone(), from.clone()]))
        }
        (
            &Hash {
                modulus: half,
                remainder: own,
            },
            &Hash { modulus, remainder },
        ) if modulus == 2 * half && remainder % half == own => Some(Hash {
            modulus,
            remainder: (remainder + half) % modulus,
        }),
        _ => None,
    }
}
