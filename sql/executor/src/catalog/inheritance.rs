//! Finds the indexes and constraints of a partition that are attached to those of its ancestors.
//!
//! A partition's options list its attached indexes and foreign keys. A key constraint follows its
//! index, and a check its name. In a partition from before format 4, which has no list, the
//! first definition that equals the parent's counts as attached.

use sql_planner::definition::move_columns;
use sql_planner::metadata::{Constraint, ConstraintKind, Index, IndexKey, IndexValue, Oid, Table};
use sql_planner::objects::IndexOptions;

use super::Catalog;
use super::partitions::position_in;

pub(crate) fn moved_keys(keys: &[IndexKey], moved: &dyn Fn(usize) -> usize) -> Vec<IndexKey> {
    let value = |key: &IndexKey| match &key.value {
        IndexValue::Column(position) => IndexValue::Column(moved(*position)),
        IndexValue::Expression(text) => IndexValue::Expression(move_columns(text, moved)),
    };
    keys.iter()
        .map(|key| IndexKey {
            value: value(key),
            ..key.clone()
        })
        .collect()
}

/// The index of `partition` that stands for one of its `ancestor`. For the same table it is the
/// index itself.
pub fn inherited_index<'a>(
    catalog: &Catalog,
    ancestor: &Table,
    index: &Index,
    partition: &'a Table,
) -> Option<&'a Index> {
    let find = |oid: Oid| partition.indexes.iter().find(|own| own.oid == oid);
    if partition.oid == ancestor.oid {
        return find(index.oid);
    }
    let options = catalog.objects().options(partition.oid);
    let parent = catalog.table(options.partition_of.as_ref()?.0)?;
    let index = inherited_index(catalog, ancestor, index, parent)?;
    match &options.attachments {
        Some(attachments) => find(*attachments.get(&index.oid)?),
        None => first_equal_index(catalog, parent, index, partition),
    }
}

/// Like [`inherited_index`], for a constraint.
pub fn inherited_constraint<'a>(
    catalog: &Catalog,
    ancestor: &Table,
    constraint: &Constraint,
    partition: &'a Table,
) -> Option<&'a Constraint> {
    let find = |oid: Oid| partition.constraints.iter().find(|own| own.oid == oid);
    if partition.oid == ancestor.oid {
        return find(constraint.oid);
    }
    let options = catalog.objects().options(partition.oid);
    let parent = catalog.table(options.partition_of.as_ref()?.0)?;
    let constraint = inherited_constraint(catalog, ancestor, constraint, parent)?;
    let mut candidates = partition.constraints.iter();
    match (&constraint.kind, &options.attachments) {
        (ConstraintKind::Check(_), _) => candidates.find(|own| {
            matches!(own.kind, ConstraintKind::Check(_)) && own.name == constraint.name
        }),
        (ConstraintKind::ForeignKey(_), Some(attachments)) => {
            find(*attachments.get(&constraint.oid)?)
        }
        (ConstraintKind::ForeignKey(_), None) => candidates
            .filter(|own| has_same_reference(parent, constraint, partition, own))
            .min_by_key(|own| own.name != constraint.name),
        _ => {
            let index = parent
                .indexes
                .iter()
                .find(|index| Some(index.oid) == constraint.index())?;
            constraint_of(
                partition,
                inherited_index(catalog, parent, index, partition)?,
            )
        }
    }
}

/// Whether an index is complete. One that was made with `ON ONLY` is once every partition has one
/// attached.
pub fn is_valid_index(catalog: &Catalog, table: &Table, index: &Index) -> bool {
    let mut partitions = catalog
        .family(table.oid)
        .into_iter()
        .skip(1)
        .filter_map(|oid| catalog.table(oid));
    !catalog
        .objects()
        .index_options(table.oid, index.oid)
        .is_invalid
        && partitions.all(|partition| inherited_index(catalog, table, index, partition).is_some())
}

/// The constraint that an index enforces.
pub(crate) fn constraint_of<'a>(table: &'a Table, index: &Index) -> Option<&'a Constraint> {
    table
        .constraints
        .iter()
        .find(|constraint| constraint.index() == Some(index.oid))
}

/// Whether the index `own` of a partition can be attached to one of its parent. As in PostgreSQL,
/// their sort orders may differ, and the partition's alone may enforce a constraint.
pub(crate) fn index_fits(
    catalog: &Catalog,
    parent: &Table,
    index: &Index,
    partition: &Table,
    own: &Index,
) -> bool {
    IndexContents::of(catalog, parent, index, partition)
        == IndexContents::of(catalog, partition, own, partition)
        && index
            .keys
            .iter()
            .map(operator_family)
            .eq(own.keys.iter().map(operator_family))
        && (constraint_of(parent, index).is_none() || constraint_of(partition, own).is_some())
}

/// Like [`index_fits`], for a foreign key.
pub(crate) fn foreign_key_fits(
    parent: &Table,
    constraint: &Constraint,
    partition: &Table,
    own: &Constraint,
) -> bool {
    let (ConstraintKind::ForeignKey(wanted), ConstraintKind::ForeignKey(found)) =
        (&constraint.kind, &own.kind)
    else {
        return false;
    };
    has_same_reference(parent, constraint, partition, own)
        && wanted.match_full == found.match_full
        && (wanted.deferrable, wanted.initially_deferred)
            == (found.deferrable, found.initially_deferred)
        && (own.validated || !constraint.validated)
}

fn has_same_reference(
    parent: &Table,
    constraint: &Constraint,
    partition: &Table,
    own: &Constraint,
) -> bool {
    let (ConstraintKind::ForeignKey(wanted), ConstraintKind::ForeignKey(found)) =
        (&constraint.kind, &own.kind)
    else {
        return false;
    };
    let columns = constraint
        .columns
        .iter()
        .map(|position| position_in(partition, parent, *position));
    columns.eq(own.columns.iter().copied())
        && (wanted.table, &wanted.columns) == (found.table, &found.columns)
        && (wanted.on_delete, wanted.on_update) == (found.on_delete, found.on_update)
}

/// The classes of `varchar` belong to the families of `text`.
fn operator_family(key: &IndexKey) -> Option<&str> {
    match key.operator_class.as_deref()? {
        "varchar_ops" => None,
        "varchar_pattern_ops" => Some("text_pattern_ops"),
        class => Some(class),
    }
}

/// The rule without a list. Several equal indexes of the parent have the partition's in the order
/// of their creation.
fn first_equal_index<'a>(
    catalog: &Catalog,
    parent: &Table,
    index: &Index,
    partition: &'a Table,
) -> Option<&'a Index> {
    let describe = |table: &Table, index: &Index| {
        let order: Vec<_> = index
            .keys
            .iter()
            .map(|key| (key.descending, key.nulls_first))
            .collect();
        let is_invalid = catalog
            .objects()
            .index_options(table.oid, index.oid)
            .is_invalid;
        (
            IndexContents::of(catalog, table, index, partition),
            order,
            constraint_of(table, index).is_some(),
            is_invalid,
        )
    };
    let wanted = describe(parent, index);
    let rank = parent
        .indexes
        .iter()
        .take_while(|own| own.oid != index.oid)
        .filter(|own| describe(parent, own) == wanted)
        .count();
    partition
        .indexes
        .iter()
        .filter(|own| describe(partition, own) == wanted)
        .nth(rank)
}

/// What an index holds and enforces, whatever its order.
#[derive(PartialEq)]
struct IndexContents {
    keys: Vec<IndexValue>,
    predicate: Option<String>,
    is_unique: bool,
    options: IndexOptions,
}

impl IndexContents {
    /// Positions are those of the columns in `partition`.
    fn of(catalog: &Catalog, table: &Table, index: &Index, partition: &Table) -> Self {
        let moved = |position| position_in(partition, table, position);
        let options = catalog.objects().index_options(table.oid, index.oid);
        let included = options.included.iter().copied().map(moved).collect();
        Self {
            keys: moved_keys(&index.keys, &moved)
                .into_iter()
                .map(|key| key.value)
                .collect(),
            predicate: index
                .predicate
                .as_deref()
                .map(|text| move_columns(text, moved)),
            is_unique: index.unique,
            options: IndexOptions {
                included,
                is_directed: false,
                is_invalid: false,
                parameters: Vec::new(),
                collations: Default::default(),
                collation_version: None,
                numbers_rows: false,
                ..options
            },
        }
    }
}
