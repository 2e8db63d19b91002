//! Warns sessions about committed transactions of which a store has lost its part, until a
//! superuser accepts the loss.

use std::collections::BTreeSet;
use std::sync::Arc;

use sql_planner::metadata::TableKind;
use sql_storage::{Place, Split};
use sql_types::{Error, quote_ident};

use super::Session;
use crate::catalog::Catalog;

/// Per side of the split.
const NAMED_TABLES_MAX: usize = 10;

impl Session {
    /// Sends one warning each time that the process finds more.
    pub(super) async fn warn_of_splits(&mut self) {
        let Some(splits) = self.scope.session.database.store.known_splits().await else {
            return;
        };
        if self
            .reported_splits
            .as_ref()
            .is_none_or(|reported| !Arc::ptr_eq(reported, &splits))
        {
            self.scope
                .session
                .notify("WARNING", warning(&self.scope.catalog, &splits));
            self.reported_splits = Some(splits);
        }
    }
}

fn warning(catalog: &Catalog, splits: &[Split]) -> Error {
    let lost = tables_in(catalog, &splits.iter().map(|split| split.lost_in).collect());
    let retained = tables_in(
        catalog,
        &splits.iter().map(|split| split.retained_in).collect(),
    );
    error!(
        WARNING,
        "database \"{}\" has only parts of some committed transactions",
        catalog.database().name
    )
    .with_detail(format!(
        "After a restore, a forced recovery or a crash without a WAL, their changes may be missing \
         from {lost}, and present in {retained}."
    ))
    .with_hint(
        "Repair the data or restore the whole cluster. Then a superuser ends this warning with \
         pg_accept_split_transactions().",
    )
}

fn tables_in(catalog: &Catalog, places: &BTreeSet<Place>) -> String {
    let has_rows = |kind: &TableKind| !matches!(kind, TableKind::View(_) | TableKind::Sequence(_));
    let tables = catalog
        .tables()
        .filter(|table| has_rows(&table.kind) && !catalog.objects().is_partitioned(table.oid));
    let mut names: Vec<_> = tables
        .filter(|table| places.contains(&catalog.place_of(table.oid)))
        .map(|table| quote_ident(&table.name))
        .collect();
    let others = names.len().saturating_sub(NAMED_TABLES_MAX);
    names.truncate(NAMED_TABLES_MAX);
    names.extend((others > 0).then(|| format!("{others} more tables")));
    names.extend(
        places
            .contains(&Place::HOME)
            .then(|| "the catalog".to_owned()),
    );
    if names.is_empty() {
        "dropped tables".to_owned()
    } else {
        names.join(", ")
    }
}
