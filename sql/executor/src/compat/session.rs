//! The released sessions and their results.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use sql_storage::Storage;
use sql_types::compat::Released;
use sql_types::internal::TypeArena;
use sql_types::{Datum, Result, Type};

use super::context::Context;
use super::engine::{EngineAdapter, QueryEngine};
use super::{Row, RowStream, stream_from_internal};
use crate::{
    Canceller, CopyIn, CopyOptions, Field, Limits, Login, Notice, Parsed, Prepared, Status, Tag,
    internal,
};

/// One SQL server process.
pub struct Instance(Arc<internal::Instance>);

/// One client's connection to a database.
///
/// The futures of its methods must be run to completion. Use a [`Canceller`] to end a statement
/// early.
pub struct Session(internal::Session);

/// What the client receives for a statement.
pub enum Outcome {
    /// The statement was empty.
    Empty,
    /// The statement returns no rows.
    Done(Tag),
    /// A result set.
    Rows {
        /// Its columns.
        columns: Arc<[Field]>,
        /// Its rows.
        rows: Rows,
        /// The command tag without the row count.
        command: &'static str,
    },
    /// The client now sends rows.
    CopyIn {
        /// Where the rows go.
        target: CopyIn,
        /// Their format.
        options: CopyOptions,
    },
    /// Rows to send in a `COPY` format.
    CopyOut {
        /// The columns.
        columns: Arc<[Field]>,
        /// The rows.
        rows: Rows,
        /// Their format.
        options: CopyOptions,
    },
    /// The caller must drop the named protocol-level statement, or all of them.
    Deallocate(Option<String>, Tag),
}

/// The rows of a result.
pub enum Rows {
    /// Already computed.
    Ready(Vec<Row>),
    /// Computed on demand. Finish or drop the stream before the session's next statement.
    Stream(RowStream),
}

impl Instance {
    /// Does no I/O.
    pub fn new(storage: Storage, engine: Arc<dyn QueryEngine>, limits: Limits) -> Arc<Self> {
        let engine = match engine.clone().internal_engine() {
            Some(own) => own,
            None => Arc::new(EngineAdapter(engine)),
        };
        Arc::new(Self(internal::Instance::new(storage, engine, limits)))
    }
}

impl Session {
    /// Fails if the database does not exist or an option is invalid. The caller must have listed
    /// the server's users since the login.
    pub async fn connect(instance: &Arc<Instance>, login: Login) -> Result<Self> {
        internal::Session::connect(&instance.0, login)
            .await
            .map(Self)
    }

    /// Splits a simple query into statements. After an error, call [`Session::fail`].
    pub fn parse(&mut self, sql: &str) -> Result<Vec<Parsed>> {
        self.0.parse(sql)
    }

    /// Runs one statement of a simple query.
    pub async fn run(&mut self, parsed: &Parsed) -> Result<Outcome> {
        self.0.run(parsed).await.map(Outcome::new)
    }

    /// Parses and describes one statement. `types` are the declared types of its parameters.
    pub async fn prepare(&mut self, sql: &str, types: &[Option<Type>]) -> Result<Arc<Prepared>> {
        let prepared = self.0.prepare(sql, types).await?;
        TypeArena::permanent().keep(prepared.parameters().iter().copied());
        if let Some(columns) = prepared.columns() {
            keep_types(columns);
        }
        Ok(prepared)
    }

    /// Runs a prepared statement with values of its parameters' types.
    pub async fn execute(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: Vec<Datum>,
    ) -> Result<Outcome> {
        let outcome = self.0.execute(prepared, parameters.to_internal()).await?;
        Ok(Outcome::new(outcome))
    }

    /// Inserts a batch of `COPY` rows.
    pub async fn copy_rows(&mut self, target: &mut CopyIn, rows: Vec<Row>) -> Result<()> {
        self.0.copy_rows(target, rows.to_internal()).await
    }

    /// Ends a `COPY` by checking its foreign keys.
    pub async fn finish_copy(&mut self, target: CopyIn) -> Result<Tag> {
        self.0.finish_copy(target).await
    }

    /// Commits the implicit transaction, if there is one.
    pub async fn sync(&mut self) -> Result<()> {
        self.0.sync().await
    }

    /// Reacts to an error: rolls an implicit transaction back, or marks the block as failed.
    pub async fn fail(&mut self) {
        self.0.fail().await
    }

    /// Rolls back the open transaction, if there is one.
    pub async fn close(&mut self) {
        self.0.close().await
    }

    /// Whether a transaction block is open.
    pub fn status(&self) -> Status {
        self.0.status()
    }

    /// A handle that cancels this session's statements.
    pub fn canceller(&self) -> Canceller {
        self.0.canceller()
    }

    /// The notices raised since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.0.take_notices()
    }

    /// The reportable parameters that changed since the last call; at first, all of them.
    pub fn take_parameter_changes(&mut self) -> Vec<(&'static str, String)> {
        self.0.take_parameter_changes()
    }

    /// How long the client may now stay idle before the caller must end the session.
    pub fn idle_timeout(&self) -> Option<Duration> {
        self.0.idle_timeout()
    }

    /// The environment for converting values to and from text.
    pub fn environment(&self) -> Arc<Context> {
        Context::new(self.0.environment())
    }

    /// The value of a run-time parameter.
    pub fn setting(&self, name: &str) -> Option<String> {
        self.0.setting(name)
    }

    /// The columns of a cursor, which clients describe as a portal.
    pub fn cursor_columns(&self, name: &str) -> Option<Arc<[Field]>> {
        self.0
            .cursor_columns(name)
            .inspect(|columns| keep_types(columns))
    }
}

/// A program may hold a copy of a type for ever, so one that it has seen is never freed.
fn keep_types(columns: &[Field]) {
    TypeArena::permanent().keep(columns.iter().map(|column| column.ty));
}

impl Outcome {
    fn new(outcome: internal::Outcome) -> Self {
        match outcome {
            internal::Outcome::Empty => Self::Empty,
            internal::Outcome::Done(tag) => Self::Done(tag),
            internal::Outcome::Rows {
                columns,
                rows,
                command,
            } => {
                keep_types(&columns);
                let rows = Rows::new(rows);
                Self::Rows {
                    columns,
                    rows,
                    command,
                }
            }
            internal::Outcome::CopyIn { target, options } => {
                keep_types(target.columns());
                Self::CopyIn { target, options }
            }
            internal::Outcome::CopyOut {
                columns,
                rows,
                options,
            } => {
                keep_types(&columns);
                let rows = Rows::new(rows);
                Self::CopyOut {
                    columns,
                    rows,
                    options,
                }
            }
            internal::Outcome::Deallocate(name, tag) => Self::Deallocate(name, tag),
        }
    }
}

impl Rows {
    fn new(rows: internal::Rows) -> Self {
        match rows {
            internal::Rows::Ready(rows) => Self::Ready(Released::from_internal(&rows)),
            internal::Rows::Stream(batches) => Self::Stream(stream_from_internal(batches)),
        }
    }

    /// Takes the next rows, or `None` at the end.
    pub async fn next_batch(&mut self) -> Result<Option<Vec<Row>>> {
        match self {
            Self::Ready(rows) => Ok((!rows.is_empty()).then(|| std::mem::take(rows))),
            Self::Stream(stream) => stream.try_next().await,
        }
    }
}
