//! Decides whether a table can still be used with an older catalog.
//!
//! Above READ COMMITTED, a transaction keeps the definitions of its snapshot. It must not write a
//! table that has since got an index, a trigger or a constraint. A comment, a further privilege or
//! the validation of a constraint does not concern it.

use bytes::Bytes;
use sql_planner::metadata::{Grants, Oid, Table};
use sql_planner::objects::{Definition, Object, RelationOptions};

use super::{Catalog, stored};
use crate::foundation::layout::{encode_record, record};

impl Catalog {
    /// Whether a statement that is valid in this catalog would write `table` just as in `newer`.
    pub(crate) fn writes_alike(&self, newer: &Catalog, table: Oid) -> bool {
        newer.differences(self).into_iter().all(|oid| {
            let is_elsewhere = !self.may_affect(oid, table) && !newer.may_affect(oid, table);
            // The table could refer to a new type, role or routine only by changing itself.
            let is_new_and_unattached = self.objects().get(oid).is_none()
                && newer
                    .objects()
                    .get(oid)
                    .is_some_and(|object| object.relation.is_none());
            is_elsewhere || is_new_and_unattached || self.is_equivalent(newer, oid)
        })
    }

    /// What decides the rows of a table that each role sees, if it has row-level security. The
    /// catalog must be a committed one.
    pub(crate) fn row_security(&self, table: Oid) -> Option<(&String, bool, Vec<Option<&Bytes>>)> {
        let options = self.objects().options(table);
        if !options.has_row_security {
            return None;
        }
        let objects = self.objects().of_relation(table);
        let policies = objects.filter(|object| object.policy().is_some());
        let records = policies.map(|policy| self.records.get(&(record::OBJECT, policy.oid)));
        let owner = &self.table(table)?.owner;
        Some((owner, options.forces_row_security, Vec::from_iter(records)))
    }

    /// Whether a definition, as this catalog has it, may bear on writes to a table.
    fn may_affect(&self, oid: Oid, table: Oid) -> bool {
        let objects = self.objects();
        let relation = match objects.get(oid) {
            Some(object) => match object.relation {
                Some(relation) => relation,
                None => return true,
            },
            None => oid,
        };
        let Some(relation) = self.table(relation) else {
            return false;
        };
        let root = |oid| objects.ancestors(oid).last();
        let parents = &objects.options(relation.oid).inheritance.parents;
        let referenced = relation.foreign_keys().map(|(_, key)| key.table);
        stored::references(relation)
            .into_iter()
            .chain(referenced)
            .chain(parents.iter().copied())
            .chain([relation.oid])
            .any(|related| root(related) == root(table))
    }

    fn is_equivalent(&self, newer: &Catalog, oid: Oid) -> bool {
        if let (Some(old), Some(new)) = (self.table(oid), newer.table(oid)) {
            return includes(&new.grants, &old.grants) && table_rules(old) == table_rules(new);
        }
        match (self.objects().get(oid), newer.objects().get(oid)) {
            (Some(old), Some(new)) => {
                let mut detailed = old.detailed_grants.iter();
                includes(&new.grants, &old.grants)
                    && detailed.all(|entry| new.detailed_grants.contains(entry))
                    && object_rules(old) == object_rules(new)
            }
            // A relation gets a record of options with its first column privilege, for example.
            (None, Some(new)) => {
                let without_options = Object {
                    definition: Definition::Options(RelationOptions::default()),
                    revoked_from_owner: Default::default(),
                    ..Object::clone(new)
                };
                object_rules(new) == object_rules(&without_options)
            }
            (_, None) => false,
        }
    }
}

fn includes(all: &Grants, some: &Grants) -> bool {
    some.iter()
        .all(|(role, wanted)| all.get(role).is_some_and(|held| held.is_superset(wanted)))
}

/// The encoding of all that a writer obeys, apart from privileges.
fn table_rules(table: &Table) -> Bytes {
    let mut table = table.clone();
    table.grants.clear();
    table.comment = None;
    for column in &mut table.columns {
        column.comment = None;
    }
    for index in &mut table.indexes {
        index.comment = None;
    }
    for constraint in &mut table.constraints {
        constraint.validated = true;
    }
    encode_record(&table).expect("it has been stored")
}

fn object_rules(object: &Object) -> Bytes {
    let mut object = object.clone();
    object.grants.clear();
    object.detailed_grants.clear();
    object.comment = None;
    if let Definition::Options(options) = &mut object.definition {
        options.constraint_comments.clear();
    }
    encode_record(&object).expect("it has been stored")
}
