//! Lets another process run a part of a query: at the same snapshot, as the same role and with the
//! same settings.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sql_planner::metadata::{Database, Oid, Table};
use sql_planner::objects::PartitionBound;
use sql_storage::{Isolation, Place, Storage, User};
use sql_types::{Result, Type};

use super::{Context, Instance, Scope};
use crate::catalog::partitions::KeyOrder;
use crate::foundation::interrupt::Canceller;
use crate::foundation::layout;
use crate::foundation::names::is_temporary_schema;
use crate::foundation::settings::{Identity, Origin, Settings};

/// What a worker needs to know of a statement.
#[derive(Clone, Serialize, Deserialize)]
pub struct Delegation {
    database: Database,
    /// Whose share of memory is used.
    login: String,
    /// `session_user`, `current_user`, and whether that is a superuser.
    identity: (Arc<str>, Arc<str>, bool),
    settings: Vec<(String, String)>,
    /// The timestamp and the catalog version.
    snapshot: (u64, u64),
    /// When the transaction and the statement began.
    times: (i64, i64),
    memory_bytes: usize,
}

/// How a table assigns rows to stores. Rows with equal keys share a store in all tables with an
/// equal scheme.
#[derive(PartialEq)]
pub struct Scheme {
    key: Vec<Type>,
    order: KeyOrder,
    has_postgres_hash: bool,
    bounds: Vec<(PartitionBound, Place)>,
}

impl Context {
    /// The engine.
    pub fn storage(&self) -> &Storage {
        self.session().instance.storage()
    }

    /// The database's stores.
    pub fn stores(&self) -> &sql_storage::Database {
        &self.session().database.store
    }

    /// Whether another process would see the statement's rows in a table. `reads_all` unless it
    /// searches them.
    pub fn may_delegate(&self, table: &Table, reads_all: bool) -> bool {
        let is_committed = |oid| {
            self.catalog()
                .table(oid)
                .is_some_and(|member| self.stored_rows(member).is_committed)
        };
        // A worker does not report the ranges that it reads.
        (reads_all || self.transaction().isolation() != Isolation::Serializable)
            && !is_temporary_schema(&table.schema)
            && self
                .catalog()
                .family(table.oid)
                .into_iter()
                .all(is_committed)
    }

    /// Counts as a read of `tables`. `None` if the snapshot is older than the database's first
    /// partition.
    pub async fn delegate(&self, tables: &[Arc<Table>]) -> Result<Option<Delegation>> {
        let ranges = Vec::from_iter(tables.iter().map(|table| layout::range(table.storage)));
        let Identity {
            session,
            role,
            is_superuser,
            ..
        } = self.settings.identity.clone();
        Ok(self
            .transaction()
            .share_snapshot(&ranges)
            .await?
            .map(|snapshot| Delegation {
                database: self.catalog().database().clone(),
                login: self.login().to_owned(),
                identity: (session, role, is_superuser),
                settings: self
                    .settings
                    .stored()
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .collect(),
                snapshot,
                times: (self.scope.transaction_time, self.scope.statement_time),
                memory_bytes: self.memory().limit(),
            }))
    }

    /// How many keys the transaction has read, after adding those that a worker has read for it.
    pub fn add_keys_read(&self, keys: usize) -> u64 {
        self.transaction().count_reads(keys);
        self.transaction().key_counts().read
    }

    /// The names of a partitioned table's key columns, and its scheme. `None` if it has computed
    /// keys or subpartitions.
    pub fn scheme(&self, table: Oid) -> Option<(Vec<String>, Scheme)> {
        let catalog = self.catalog();
        let rules = self.catalog().rules(table).ok()?;
        let partitions = rules.partitions.as_ref()?;
        let names = partitions
            .key
            .iter()
            .map(|part| Some(rules.table.columns.get(part.as_column()?)?.name.clone()));
        let bounds = partitions.bounds().map(|(oid, bound)| {
            (!catalog.objects().is_partitioned(oid)).then(|| (bound.clone(), catalog.place_of(oid)))
        });
        // These types hash and compare alike.
        let key = partitions.key.iter().map(|part| match part.ty {
            Type::Int2 | Type::Int4 => Type::Int8,
            Type::Varchar => Type::Text,
            other => other,
        });
        Some((
            names.collect::<Option<_>>()?,
            Scheme {
                has_postgres_hash: partitions.has_postgres_hash,
                key: key.collect(),
                order: partitions.order.clone(),
                bounds: bounds.collect::<Option<_>>()?,
            },
        ))
    }
}

impl Instance {
    /// The engine.
    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    /// The context of another process's statement, which cannot write. That process has checked the
    /// statement's privileges.
    pub async fn context_for(
        self: &Arc<Self>,
        statement: Delegation,
        canceller: &Canceller,
    ) -> Result<Arc<Context>> {
        let Delegation {
            database,
            login,
            identity: (session, role, is_superuser),
            settings,
            snapshot,
            times,
            memory_bytes,
        } = statement;
        let user = User {
            name: login,
            is_superuser: false,
            can_write: false,
        };
        let settings = Settings::copied(
            &user,
            &settings,
            Identity {
                session,
                role,
                is_superuser,
                origin: Origin::Session,
            },
        )?;
        let database = self.open_known(database).await?;
        let transaction = database.store.reader_at(snapshot);
        let catalog = self.catalog(&database, &transaction).await?;
        let scope = Scope::of_new_session(self, database, (user, 0), settings, transaction);
        let memory = scope
            .memory
            .sibling(memory_bytes.min(scope.memory.limit()), 0);
        let interrupt = canceller.interrupt(None);
        Ok(Scope {
            catalog,
            memory,
            interrupt,
            transaction_time: times.0,
            statement_time: times.1,
            ..scope
        }
        .context())
    }
}
