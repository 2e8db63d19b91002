//! Materialized views that follow the changes of their table.
//!
//! A view stores a [`Position`], which is the revision of the table that it reflects, and the
//! aggregate state of each group. A background task reads the keys that changed since then,
//! subtracts their old rows, adds their new ones, and commits view rows, state and position
//! together. Writers of the table take no part in it.
//!
//! | Key after the identifier | Value |
//! | --- | --- |
//! | 0, the view's storage identifier | Its [`Position`], as JSON |
//! | 1, the view's storage identifier, group keys | The group's aggregate state |

mod definition;
mod failure;
mod maintainers;
mod matching;
mod status;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sql_planner::metadata::{Oid, Table};
use sql_storage::{KeyRange, ScanOptions, Transaction, View};
use sql_types::Result;

pub(crate) use self::definition::Definition;
pub(crate) use self::maintainers::{HistoryPin, Maintainers};
pub(crate) use self::matching::read_views;
use crate::catalog::Catalog;
use crate::foundation::layout;
use crate::foundation::names::CONTINUOUS_OPTION;

const POSITIONS: u8 = 0;
pub(crate) const GROUPS: u8 = 1;

/// How far a view has followed its table. The maintainer locks this record.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) view: Oid,
    pub(crate) source: Oid,
    /// Changes when the table is truncated or rewritten.
    pub(crate) source_storage: u32,
    /// Zero if the view includes writes that were not committed yet.
    pub(crate) revision: u64,
    /// When that revision was the newest.
    pub(crate) time: i64,
    /// How often the view was computed from the whole table, since it was created or last refreshed
    /// by a user.
    pub(crate) recomputations: u64,
    /// Why the last attempt to advance failed.
    pub(crate) error: Option<String>,
}

fn prefix(kind: u8) -> Vec<u8> {
    [&layout::CONTINUOUS.to_be_bytes()[..], &[kind]].concat()
}

pub(crate) fn view_key(kind: u8, view: &Table) -> Vec<u8> {
    [prefix(kind), view.storage.to_be_bytes().to_vec()].concat()
}

pub(crate) fn position_key(view: &Table) -> Bytes {
    view_key(POSITIONS, view).into()
}

pub(crate) fn is_continuous(catalog: &Catalog, view: Oid) -> bool {
    catalog
        .objects()
        .options(view)
        .view
        .get(CONTINUOUS_OPTION)
        .is_some_and(|value| value == "true")
}

/// The positions of all populated views.
pub(crate) async fn positions(transaction: &Transaction, view: View) -> Result<Vec<Position>> {
    let mut scan = transaction.scan(
        KeyRange::prefix(&prefix(POSITIONS)),
        ScanOptions {
            view,
            ..Default::default()
        },
    );
    let mut all = Vec::new();
    while let Some(page) = scan.next_page().await? {
        page.iter().try_for_each(|(_, value)| {
            layout::decode_record(value).map(|position| all.push(position))
        })?;
    }
    Ok(all)
}

impl Position {
    /// `None` if the view is not populated.
    pub(crate) async fn of(view: &Table, transaction: &Transaction) -> Result<Option<Self>> {
        transaction
            .get(&[position_key(view)], View::Statement)
            .await?
            .pop()
            .flatten()
            .map(|value| layout::decode_record(&value))
            .transpose()
    }

    /// The table's revision in the snapshot, and the keys that changed since this position, unless
    /// they are unknown or exceed `bytes_max`.
    pub(crate) async fn changes(
        &self,
        catalog: &Catalog,
        transaction: &Transaction,
        bytes_max: usize,
    ) -> Result<(u64, Option<Vec<Bytes>>)> {
        let storage = catalog.require(self.source)?.storage;
        let since = if storage == self.source_storage {
            self.revision
        } else {
            0
        };
        let (revision, keys) = transaction
            .changes_since(&layout::range(storage), since, bytes_max)
            .await?;
        Ok((revision, keys.map(Vec::from_iter)))
    }
}
