//! The store that has a relation, and the keys on which it is locked.

use std::collections::BTreeSet;

use bytes::Bytes;
use sql_planner::metadata::Oid;
use sql_storage::Place;

use super::Catalog;
use crate::foundation::layout::{self, record};

impl Catalog {
    pub(crate) fn place_of(&self, relation: Oid) -> Place {
        self.table(relation)
            .map_or(Place::HOME, |table| Place::of_storage(table.storage))
    }

    /// Every key on which a relation may be guarded. The first is its record.
    pub(crate) fn lock_keys(&self, relation: Oid) -> Vec<Bytes> {
        let places = BTreeSet::from_iter(
            self.family(relation)
                .into_iter()
                .map(|member| self.place_of(member))
                .chain([Place::HOME]),
        );
        places
            .into_iter()
            .map(|place| place.mirror(&layout::catalog_key(record::TABLE, relation)))
            .collect()
    }
}
