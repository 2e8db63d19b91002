//! Finds a partition's copy of an index or constraint of its parent. Copies are not linked: equal definitions make them one.

use sql_planner::definition::move_columns;
use sql_planner::objects::IndexOptions;
use sql_planner::schema::{Constraint, ConstraintKind, Index, IndexKey, IndexValue, Table};

use crate::Catalog;
use crate::partitions::position_in;

pub(crate) fn moved_keys(keys: &[IndexKey], moved: &dyn Fn(usize) -> usize) -> Vec<IndexKey> {
    let value = |key: &IndexKey| match &key.value {
        IndexValue::Column(position) => IndexValue::Column(moved(*position)),
        IndexValue::Expression(text) => IndexValue::Expression(move_columns(text, moved)),
    };
    keys.iter().map(|key| IndexKey { value: value(key), ..key.clone() }).collect()
}

/// The index of `partition` that stands for one of `parent`. For the same table it is the index itself.
pub fn inherited_index<'a>(catalog: &Catalog, parent: &Table, index: &Index, partition: &'a Table) -> Option<&'a Index> {
    let describe = |table: &Table, index: &Index| {
        let (moved, options) = (|position| position_in(partition, table, position), catalog.objects().index_options(table.oid, index.oid));
        let keys: Vec<_> = moved_keys(&index.keys, &moved).into_iter().map(|key| (key.value, key.descending, key.nulls_first)).collect();
        let constraint = table.constraints.iter().find(|constraint| constraint.index() == Some(index.oid));
        let included = options.included.iter().copied().map(moved).collect();
        let options = IndexOptions { included, is_directed: false, parameters: Vec::new(), ..options };
        (keys, index.predicate.as_deref().map(|text| move_columns(text, moved)), index.unique, constraint.is_some(), options)
    };
    let wanted = describe(parent, index);
    let rank = parent.indexes.iter().take_while(|own| own.oid != index.oid).filter(|own| describe(parent, own) == wanted).count();
    partition.indexes.iter().filter(|own| describe(partition, own) == wanted).nth(rank)
}

/// Like [`inherited_index`], for a constraint.
pub fn inherited_constraint<'a>(
    catalog: &Catalog,
    parent: &Table,
    constraint: &Constraint,
    partition: &'a Table,
) -> Option<&'a Constraint> {
    let index = parent.indexes.iter().find(|index| Some(index.oid) == constraint.index());
    let index = index.and_then(|index| inherited_index(catalog, parent, index, partition)).map(|index| index.oid);
    let columns: Vec<_> = constraint.columns.iter().map(|position| position_in(partition, parent, *position)).collect();
    let copies = partition.constraints.iter().filter(|own| match (&constraint.kind, &own.kind) {
        (ConstraintKind::Check(_), ConstraintKind::Check(_)) => own.name == constraint.name,
        (ConstraintKind::ForeignKey(a), ConstraintKind::ForeignKey(b)) => {
            own.columns == columns && (a.table, &a.columns, a.on_delete, a.on_update) == (b.table, &b.columns, b.on_delete, b.on_update)
        }
        _ => index.is_some() && own.index() == index,
    });
    copies.min_by_key(|own| own.name != constraint.name)
}
