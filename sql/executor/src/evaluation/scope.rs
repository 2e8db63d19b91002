//! Where and when a statement runs: its session, transaction, catalog and limits.

use std::sync::{Arc, Mutex};

use sql_planner::binder;
use sql_storage::{Isolation, Transaction, User};
use sql_types::{Memory, Result, TypeArena};

use super::continuous::Maintainers;
use super::instance::OpenDatabase;
use super::session_state::activity::Activity;
use super::session_state::{SessionState, Status, Variables};
use super::statement_state::TriggerCall;
use super::{Context, Instance};
use crate::catalog::Catalog;
use crate::foundation::interrupt::{Canceller, Interrupt};
use crate::foundation::lock;
use crate::foundation::settings::Settings;

#[derive(Clone)]
pub(crate) struct Scope {
    pub(crate) session: Arc<SessionState>,
    pub(crate) transaction: Transaction,
    pub(crate) catalog: Arc<Catalog>,
    /// See [`Scope::refresh_privileges`].
    pub(crate) latest_catalog: Option<Arc<Catalog>>,
    /// Keeps every type that the session has used since it was last cleared: those that statements
    /// have defined, and those of their plans and catalogs. A new statement clears it, unless a
    /// clone shows that something earlier is still alive, such as a cursor.
    pub(crate) types: TypeArena,
    pub(crate) interrupt: Interrupt,
    pub(crate) memory: Memory,
    pub(crate) transaction_time: i64,
    pub(crate) statement_time: i64,
    /// How many routines are running, and how many of those are triggers.
    pub(crate) depth: (u16, u16),
    /// Set while a routine's statement is bound.
    pub(crate) bindings: Option<Arc<dyn binder::Variables + Send + Sync>>,
    /// Set while a trigger runs whose transition tables have spilled.
    pub(crate) trigger_call: Option<Arc<TriggerCall>>,
}

impl Scope {
    pub(crate) fn of_new_session(
        instance: &Arc<Instance>,
        database: Arc<OpenDatabase>,
        (user, process_id): (User, i32),
        settings: Settings,
        transaction: Transaction,
    ) -> Self {
        let memory = instance
            .pool
            .memory(&user.name, instance.config.statement_memory_bytes);
        let catalog = lock(&database.catalog).clone();
        let canceller = Canceller::default();
        let now = sql_types::now();
        let name = (catalog.database().oid, catalog.database().name.clone());
        let activity = Activity {
            process_id,
            database: name,
            user: user.name.clone(),
            backend_start: now,
            state_change: now,
            idle: Some(Status::Idle),
            ..Activity::default()
        };
        let interrupt = canceller.start_statement(None);
        let session = Arc::new(SessionState {
            instance: instance.clone(),
            database,
            user,
            process_id,
            memory: memory.clone(),
            variables: Mutex::new(Variables::new(settings)),
            canceller,
            events: Default::default(),
            activity: Mutex::new(activity),
            routines: (instance.callbacks.new_routine_runner)(),
            wasm_instances: Default::default(),
            temporary_schema: Default::default(),
            fetcher: Mutex::default(),
            batch_file: Default::default(),
        });
        Self {
            session,
            transaction,
            catalog,
            latest_catalog: None,
            types: TypeArena::default(),
            interrupt,
            memory,
            transaction_time: now,
            statement_time: now,
            depth: (0, 0),
            bindings: None,
            trigger_call: None,
        }
    }

    pub(crate) fn context(&self) -> Arc<Context> {
        Context::new(self.clone(), Vec::new())
    }

    /// Changes a run-time parameter; `None` restores its default.
    pub(crate) fn set(&self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        let context = self.context();
        let lower_name = name.to_ascii_lowercase();
        match lower_name.as_str() {
            "role" => return context.set_role(value, local),
            "session_authorization" => return context.set_session_user(value, local),
            name => context.require_settable(name)?,
        }
        // PostgreSQL 15 does not check `RESET`.
        if let Some(value) = value {
            self.session
                .variables()
                .mode_limits
                .check(&lower_name, value, &context.settings)?;
        }
        self.session.variables().settings.set(name, value, local)?;
        self.transaction
            .set_isolation(self.session.settings().isolation)
    }

    /// Makes the catalog that of the statement's snapshot.
    pub(crate) async fn refresh_catalog(&mut self) -> Result<()> {
        let committed = Box::pin(
            self.session
                .instance
                .catalog(&self.session.database, &self.transaction),
        )
        .await?;
        Maintainers::start(&self.session, &committed);
        self.catalog = self.catalog.rebase(committed);
        Ok(())
    }

    /// This scope with the newest catalog, which is read without giving the transaction a snapshot.
    pub(crate) async fn with_latest_catalog(&self) -> Result<Self> {
        Ok(Self {
            catalog: self.catalog.rebase(self.load_latest_catalog().await?),
            ..self.clone()
        })
    }

    async fn load_latest_catalog(&self) -> Result<Arc<Catalog>> {
        let database = &self.session.database;
        let lookup = database.store.begin(Isolation::ReadCommitted);
        let committed = Box::pin(self.session.instance.catalog(database, &lookup)).await?;
        Maintainers::start(&self.session, &committed);
        Ok(committed)
    }

    /// Whether the next statement runs on an earlier one's snapshot, and is subject to privileges.
    pub(crate) fn may_have_old_privileges(&self) -> bool {
        self.transaction.keeps_snapshot() && !self.session.settings().identity.is_superuser
    }

    /// Such a statement has the definitions of its snapshot, but the privileges of this moment.
    pub(crate) async fn refresh_privileges(&mut self) -> Result<()> {
        self.latest_catalog = Some(self.load_latest_catalog().await?);
        Ok(())
    }

    /// The committed catalog with the statement's privileges, if that is newer than its own.
    pub(crate) fn newer_catalog(&self) -> Option<&Catalog> {
        let latest = self.latest_catalog.as_deref();
        latest.filter(|latest| latest.version > self.catalog.version)
    }
}
