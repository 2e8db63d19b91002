//! Materialized views that follow the changes of their table.
//!
//! A view stores a [`Position`], which is the revision of the table that it reflects, and the
//! aggregate state of each group. The [`maintainer`] reads the keys that changed since then,
//! subtracts their old rows, adds their new ones, and commits view rows, state and position
//! together. Writers of the table take no part in it.
//!
//! | Key after the identifier | Value |
//! | --- | --- |
//! | 0, the view's storage identifier | Its [`Position`], as JSON |
//! | 1, the view's storage identifier, group keys | The group's state; see [`groups`] |

mod definition;
mod failure;
mod groups;
mod maintainer;
mod matching;
mod rows;
mod status;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sql_planner::schema::{Oid, Table};
use sql_storage::{KeyRange, ScanOptions, Transaction, View};
use sql_types::Result;

use self::definition::Definition;
use self::groups::Groups;
pub(crate) use self::maintainer::Maintainers;
pub(crate) use self::matching::read_views;
use crate::catalog::Catalog;
use crate::evaluation::Context;
use crate::foundation::layout;

/// The storage parameter that makes a materialized view continuous.
pub(crate) const OPTION: &str = "continuous";
/// Per database. Each costs a request whenever the database has changed.
const VIEWS_MAX: usize = 100;
const POSITIONS: u8 = 0;
const GROUPS: u8 = 1;

/// How far a view has followed its table. The maintainer locks this record.
#[derive(Clone, Serialize, Deserialize)]
struct Position {
    view: Oid,
    source: Oid,
    /// Changes when the table is truncated or rewritten.
    source_storage: u32,
    /// Zero if the view includes writes that were not committed yet.
    revision: u64,
    /// When that revision was the newest.
    time: i64,
    /// How often the view was computed from the whole table, since it was created or last refreshed
    /// by a user.
    recomputations: u64,
    /// Why the last attempt to advance failed.
    error: Option<String>,
}

fn prefix(kind: u8) -> Vec<u8> {
    [&layout::CONTINUOUS.to_be_bytes()[..], &[kind]].concat()
}

fn view_key(kind: u8, view: &Table) -> Vec<u8> {
    [prefix(kind), view.storage.to_be_bytes().to_vec()].concat()
}

fn position_key(view: &Table) -> Bytes {
    view_key(POSITIONS, view).into()
}

fn is_continuous(catalog: &Catalog, view: Oid) -> bool {
    catalog
        .objects()
        .options(view)
        .view
        .get(OPTION)
        .is_some_and(|value| value == "true")
}

/// The positions of all populated views.
async fn positions(transaction: &Transaction, view: View) -> Result<Vec<Position>> {
    let (mut scan, mut all) = (
        transaction.scan(
            KeyRange::prefix(&prefix(POSITIONS)),
            ScanOptions {
                view,
                ..Default::default()
            },
        ),
        Vec::new(),
    );
    while let Some(page) = scan.next_page().await? {
        page.iter().try_for_each(|(_, value)| {
            layout::decode_record(value).map(|position| all.push(position))
        })?;
    }
    Ok(all)
}

impl Position {
    /// `None` if the view is not populated.
    async fn of(view: &Table, transaction: &Transaction) -> Result<Option<Self>> {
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
    async fn changes(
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

impl Context {
    /// Fails if a view is continuous and its query cannot be maintained.
    pub(crate) fn check_continuous(&self, view: Oid) -> Result<()> {
        if is_continuous(self.catalog(), view) {
            Definition::new(self.catalog(), view).map(drop)
        } else {
            Ok(())
        }
    }

    /// Fills the empty storage of a view and returns the number of rows, if the view is continuous.
    pub(crate) async fn populate_continuous(&self, view: Oid) -> Result<Option<u64>> {
        if !is_continuous(self.catalog(), view) {
            return Ok(None);
        }
        let (definition, transaction) =
            (Definition::new(self.catalog(), view)?, self.transaction());
        let others = positions(transaction, View::Latest).await?.len();
        ensure!(
            others < VIEWS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "a database can have at most {VIEWS_MAX} continuous materialized views"
        );
        let (source, time) = (&definition.source, sql_types::now());
        let (revision, _) = transaction
            .changes_since(&layout::range(source.storage), 0, 0)
            .await?;
        let revision = if transaction.has_written(&layout::range(source.storage)) {
            0
        } else {
            revision
        };
        let rows = Groups::of_table(self, &definition)
            .await?
            .store(true)
            .await?;
        let position = Position {
            view,
            source: source.oid,
            source_storage: source.storage,
            revision,
            time,
            recomputations: 0,
            error: None,
        };
        transaction.put(
            position_key(&definition.view),
            layout::encode_record(&position)?,
        )?;
        Maintainers::start_after(
            self,
            view,
            transaction.pin_history(source.storage, revision),
        );
        Ok(Some(rows))
    }

    /// Deletes what a continuous view stores beside its rows.
    pub(crate) fn free_continuous(&self, view: &Table) -> Result<()> {
        if !is_continuous(self.catalog(), view.oid) {
            return Ok(());
        }
        self.transaction()
            .drop_range(KeyRange::prefix(&view_key(GROUPS, view)));
        self.transaction().delete(position_key(view))
    }
}
