//! Creates a partition out of part of another. All reads and the writes to other partitions
//! continue. Those to the source do too, until the end of an [`online`] copy.

mod online;

use std::collections::BTreeSet;
use std::sync::Arc;

use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::PartitionBound;
use sql_storage::{LockMode, Place};
use sql_syntax::ast;
use sql_types::Result;

use super::Editor;
use super::partitions::conflicts;
use crate::catalog::partitions::{KeyOrder, convert};
use crate::catalog::rules::Rules;
use crate::evaluation::Context;
use crate::evaluation::query::scan::Cursor;
use crate::foundation::Row;
use crate::foundation::layout::{self, record};
use crate::statements::dml::Writer;

/// The partition that is being split, as it was before.
pub(super) struct Source {
    table: Table,
    rows: Cursor,
    /// Whether its writers still continue.
    is_online: bool,
}

impl Editor {
    /// Takes the bounds of a new partition from the one that has them, and empties that.
    pub(super) async fn begin_split(
        &mut self,
        parent: &Table,
        spec: &ast::PartitionBoundSpec,
    ) -> Result<Source> {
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
        self.drop_unfinished_splits().await?;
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
        let is_online = self.can_split_online(&source_partition);
        if is_online {
            let key = layout::catalog_key(record::TABLE, oid);
            self.lock_keys(&[key], LockMode::NoKeyUpdate).await?;
            self.footprint.changed.insert(oid);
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
            .await?;
        Ok(Source {
            table: source_partition,
            rows,
            is_online,
        })
    }

    /// Stores the source's rows in the partitions to which they now belong. The functions of their
    /// keys run as the source's owner.
    pub(super) async fn finish_split(
        &mut self,
        parent: Oid,
        source: Source,
        new: Oid,
    ) -> Result<()> {
        let caller = self.act_as_owner(&source.table)?;
        let result = self.distribute(parent, source, new).await;
        self.act_as(caller).and(result)
    }

    async fn distribute(&mut self, parent: Oid, mut source: Source, new: Oid) -> Result<()> {
        if source.is_online {
            // The copy of a row without a primary key is found by the number of the original.
            let lacks_key = |table: &Table| table.primary_key().is_none();
            let can_find_copies = lacks_key(&source.table) || !lacks_key(&self.table(new)?);
            if can_find_copies && !self.catalog().objects().is_partitioned(new) {
                return Box::pin(self.copy_online(parent, &source.table, new)).await;
            }
            self.exclude_writers(&source.table).await?;
        }
        while let Some(rows) = source.rows.next(&self.context).await? {
            for (rules, rows) in route(&self.context, parent, &source.table, rows)? {
                Writer::load(&self.context, &rules, rows).await?;
            }
        }
        Ok(())
    }

    async fn exclude_writers(&self, source: &Table) -> Result<()> {
        let keys = self.catalog().committed().lock_keys(source.oid);
        self.lock_keys(&keys, LockMode::Update).await
    }
}

/// Divides rows of the source among the partitions to which they now belong.
fn route(
    context: &Context,
    parent: Oid,
    source: &Table,
    rows: Vec<Row>,
) -> Result<Vec<(Arc<Rules>, Vec<Row>)>> {
    let parent = context.catalog().rules(parent)?;
    let mut routed: Vec<(Arc<Rules>, Vec<Row>)> = Vec::new();
    for row in rows {
        let (rules, row) = context.route(parent.clone(), convert(row, source, &parent.table))?;
        // The new partition may have further columns that are `NOT NULL`.
        rules.check_constraints(context, &row, |_| false)?;
        let is_same = |known: &Rules| known.table.oid == rules.table.oid;
        match routed.iter_mut().find(|(known, _)| is_same(known)) {
            Some((_, rows)) => rows.push(row),
            None => routed.push((rules, vec![row])),
        }
    }
    Ok(routed)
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
