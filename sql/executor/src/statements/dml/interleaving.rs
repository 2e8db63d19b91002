//! Decides whether DML in `WITH` must change each row only when a later part reads it, as it always
//! does in PostgreSQL.
//!
//! Running it first, in batches, is faster, and gives the same result unless something can observe
//! the order of the changes.

use std::collections::HashSet;

use sql_planner::metadata::Oid;
use sql_planner::objects::Timing;
use sql_planner::side_effects::SideEffects;
use sql_planner::{BoundStatement, ModifyingCte};
use sql_types::Result;

use crate::catalog::Catalog;
use crate::catalog::rules::ColumnDefault;

/// Something that two parts would use in another order if one of them ran first.
#[derive(PartialEq, Eq, Hash)]
enum Resource {
    /// A table with all its partitions.
    Table(Oid),
    Sequence(Oid),
    AfterTriggerQueue,
}

/// `effects` are those of the whole statement. For `MERGE`, `main` is the query that supplies its
/// rows.
pub(crate) fn must_interleave(
    catalog: &Catalog,
    ctes: &[ModifyingCte],
    main: &BoundStatement,
    merge_target: Option<Oid>,
    effects: SideEffects,
) -> Result<bool> {
    if ctes.iter().all(|cte| cte.result.is_none()) {
        return Ok(false);
    }
    let parts = || ctes.iter().map(|cte| &cte.statement).chain([main]);
    if parts().skip(1).any(|reader| reader.side_effects().any()) {
        return Ok(true);
    }
    let targets: Vec<Oid> = parts().filter_map(target_of).chain(merge_target).collect();
    if targets.len() == 1 {
        return Ok(false);
    } else if effects.calls {
        return Ok(true);
    }
    let mut used = HashSet::new();
    for target in targets {
        let Some(resources) = resources_of(catalog, target)? else {
            return Ok(true);
        };
        if !used.is_disjoint(&resources) {
            return Ok(true);
        }
        used.extend(resources);
    }
    Ok(false)
}

fn target_of(part: &BoundStatement) -> Option<Oid> {
    match part {
        BoundStatement::Query(_) => None,
        BoundStatement::Insert(insert) => Some(insert.table.oid),
        BoundStatement::Update(update) => Some(update.target.table.oid),
        BoundStatement::Delete(delete) => Some(delete.target.table.oid),
    }
}

/// What writing to a table uses. `None` if it runs code between its rows, which may use anything.
fn resources_of(catalog: &Catalog, table: Oid) -> Result<Option<HashSet<Resource>>> {
    let objects = catalog.objects();
    let root = objects.ancestors(table).last().unwrap_or(table);
    let mut resources = HashSet::from([Resource::Table(root)]);
    let related = objects.ancestors(table).chain(catalog.family(table));
    for trigger in related
        .flat_map(|oid| objects.of_relation(oid))
        .filter_map(|object| object.trigger())
    {
        if trigger.timing != Timing::After {
            return Ok(None);
        }
        resources.insert(Resource::AfterTriggerQueue);
    }
    let rules = catalog.rules(table)?;
    if SideEffects::of_all(rules.expressions()).calls {
        return Ok(None);
    }
    for default in rules.defaults.iter().flatten() {
        if let ColumnDefault::Sequence(sequence) = default {
            resources.insert(Resource::Sequence(sequence.oid));
        }
    }
    Ok(Some(resources))
}
