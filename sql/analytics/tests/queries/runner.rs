//! Carries out the records of one file. It takes the place of the PostgreSQL protocol layer.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use sql_analytics::Analytics;
use sql_executor::{
    Field, Instance, InstanceConfig, Login, Outcome, Rows, Session, with_offloading,
};
use sql_storage::Storage;
use sql_types::{Datum, Env, Error, Type};
use tokio::task::JoinHandle;

use crate::FOLDER;
use crate::engine::Engine;
use crate::format::{Action, Record, SEPARATOR};

/// Only a statement that hangs takes this long.
const RECORD_TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const CONFIG: InstanceConfig = InstanceConfig {
    statement_timeout_ms: 0,
    statement_memory_bytes: 1 << 30,
    total_memory_bytes: usize::MAX / 2,
    default_locale: None,
    presets: Vec::new(),
};

/// What a query has shown, up to its error if it has one.
struct Output {
    lines: Vec<String>,
    has_failed: bool,
}

/// Owns its session until the query ends.
type RunningQuery = JoinHandle<(Session, Output)>;

pub(crate) struct Runner {
    engine: Arc<Engine>,
    instance: Arc<Instance>,
    /// By name. A session connects when a record first names it.
    idle: BTreeMap<String, Session>,
    /// The queries between their `\start` and their `\finish`, by the name of their session.
    started: BTreeMap<String, RunningQuery>,
    last_process_id: i32,
}

impl Runner {
    pub(crate) fn start() -> Runner {
        let engine = Engine::start();
        let storage = Storage::new(engine.config()).unwrap();
        let analytics = Arc::new(Analytics::new());
        let instance = Instance::new(storage, analytics.clone(), CONFIG);
        analytics.start_worker(&instance).unwrap();
        Runner {
            engine,
            instance,
            idle: BTreeMap::new(),
            started: BTreeMap::new(),
            last_process_id: 0,
        }
    }

    /// Returns the record's output, which includes SQL errors. Any other error ends the file.
    pub(crate) async fn run(&mut self, record: &Record) -> Result<Vec<String>, String> {
        match tokio::time::timeout(RECORD_TIMEOUT, self.carry_out(record)).await {
            Ok(result) => result,
            Err(_) => Err("the record timed out".to_owned()),
        }
    }

    pub(crate) fn finish(self) -> Result<(), String> {
        match self.started.keys().next() {
            Some(name) => Err(format!(" session {name} has a \\start without a \\finish")),
            None => Ok(()),
        }
    }

    async fn carry_out(&mut self, record: &Record) -> Result<Vec<String>, String> {
        let name = &record.session;
        match &record.action {
            Action::Run => Ok(self.query(name, &record.sql).await?.lines),
            Action::Explain => {
                let explain = format!("EXPLAIN (COSTS OFF) {}", record.sql);
                let mut lines = self.query(name, &explain).await?.lines;
                lines.push(SEPARATOR.to_owned());
                lines.extend(self.query(name, &record.sql).await?.lines);
                Ok(lines)
            }
            Action::Start => {
                let mut query = self.spawn(name, &record.sql).await?;
                tokio::select! {
                    () = self.engine.wait_for_lock_waiters(self.started.len() + 1) => {}
                    _ = &mut query => return Err("the query did not wait for a lock".to_owned()),
                }
                self.started.insert(name.clone(), query);
                Ok(Vec::new())
            }
            Action::Finish => {
                let Some(query) = self.started.remove(name) else {
                    return Err(format!("session {name} has started no query"));
                };
                Ok(self.join(name, query).await?.lines)
            }
            Action::Include(file) => {
                let sql = std::fs::read_to_string(Path::new(FOLDER).join(file))
                    .map_err(|error| format!("cannot read {file}: {error}"))?;
                let output = self.query(name, &sql).await?;
                if output.has_failed {
                    return Err(format!("{file} failed:\n{}", output.lines.join("\n")));
                }
                Ok(Vec::new())
            }
            Action::CountTwoPhaseCommits => Ok(vec![self.engine.take_decisions().to_string()]),
        }
    }

    async fn query(&mut self, name: &str, sql: &str) -> Result<Output, String> {
        let query = self.spawn(name, sql).await?;
        self.join(name, query).await
    }

    async fn spawn(&mut self, name: &str, sql: &str) -> Result<RunningQuery, String> {
        if self.started.contains_key(name) {
            return Err(format!("session {name} needs a \\finish first"));
        }
        let mut session = match self.idle.remove(name) {
            Some(session) => session,
            None => self.connect().await,
        };
        let sql = sql.to_owned();
        Ok(tokio::spawn(with_offloading(async move {
            let mut lines = Vec::new();
            let result = simple_query(&mut session, &sql, &mut lines).await;
            if let Err(error) = &result {
                session.fail().await;
                lines.push(format!("ERROR {}: {}", error.code, error.message));
            }
            let has_failed = result.is_err();
            (session, Output { lines, has_failed })
        })))
    }

    async fn join(&mut self, name: &str, query: RunningQuery) -> Result<Output, String> {
        let (session, output) = query.await.map_err(|panic| panic.to_string())?;
        self.idle.insert(name.to_owned(), session);
        Ok(output)
    }

    async fn connect(&mut self) -> Session {
        self.last_process_id += 1;
        let process_id = self.last_process_id;
        let instance = self.instance.clone();
        // The runtime's threads have the stack that the executor needs, and the test's has not.
        let connection = tokio::spawn(with_offloading(async move {
            let login = login(instance.storage(), process_id).await;
            Session::connect(&instance, login).await
        }));
        connection.await.unwrap().unwrap()
    }
}

pub(crate) async fn login(storage: &Storage, process_id: i32) -> Login {
    Login {
        user: storage.users().await.unwrap().remove(0),
        database: "postgres".to_owned(),
        process_id,
        options: Vec::new(),
    }
}

/// Runs all statements, and then commits unless a transaction block is open.
async fn simple_query(
    session: &mut Session,
    sql: &str,
    lines: &mut Vec<String>,
) -> sql_types::Result<()> {
    for statement in session.parse_query(sql).await? {
        match session.run(&statement).await? {
            Outcome::Rows { columns, rows, .. } => {
                lines.extend(format_rows(&columns, rows, &*session.environment()).await?);
            }
            Outcome::Done(tag) if tag.rows.is_some() => lines.push(tag.to_string()),
            Outcome::Done(_) | Outcome::Deallocate(..) | Outcome::Empty => {}
            Outcome::CopyIn { .. } | Outcome::CopyOut { .. } => {
                return Err(Error::unsupported("COPY in a query file"));
            }
        }
    }
    session.sync().await
}

async fn format_rows(
    columns: &[Field],
    mut rows: Rows,
    environment: &dyn Env,
) -> sql_types::Result<Vec<String>> {
    let mut lines = Vec::new();
    while let Some(batch) = rows.next_batch().await? {
        for row in batch {
            let values: Vec<String> = row
                .iter()
                .zip(columns)
                .map(|(value, column)| format_value(value, column.ty, environment))
                .collect();
            // A blank line would end the record.
            lines.push(if values.is_empty() {
                "(no columns)".to_owned()
            } else {
                values.join(" | ")
            });
        }
    }
    if lines.is_empty() {
        lines.push("(no rows)".to_owned());
    }
    Ok(lines)
}

fn format_value(value: &Datum, ty: Type, environment: &dyn Env) -> String {
    if value.is_null() {
        return "NULL".to_owned();
    }
    let mut text = String::new();
    value.write_text(ty, environment, &mut text);
    // Editors remove spaces at the end of a line.
    if text.is_empty() || text.ends_with(' ') {
        text = format!("\"{text}\"");
    }
    text.replace('\n', "\\n")
}
