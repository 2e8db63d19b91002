//! Parses statements within the memory limits, and caches them by their text.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use sql_types::{Budget, Error, Result, Type};

use super::{Arguments, Parsed, Session, Source};
use crate::evaluation::session_state::SessionState;
use crate::foundation::lock;
use crate::foundation::offload::leave_io_thread;
use crate::syntax::memory::{PARSING_BYTES, RETAINED_BYTES};
use crate::syntax::shape::{CACHED_TEXT_BYTES_MAX, Shape};
use crate::syntax::{self, Statement};

/// Per session. A full cache is emptied.
const CACHED_STATEMENTS_MAX: usize = 256;
/// The parser cannot be interrupted, so a longer text is parsed on a thread that a cancelled
/// statement does not wait for.
const LARGE_TEXT_BYTES: usize = 64 << 10;

/// The text of one or more statements, and the reservation for their trees.
pub(super) struct Text {
    pub(super) sql: String,
    pub(super) budget: Budget,
}

type Statements = (Arc<Text>, Vec<(Range<usize>, Statement)>);

/// Reserves memory, and returns the work of parsing.
fn start(sql: &str, session: &SessionState) -> Result<impl FnOnce() -> Result<Statements> + use<>> {
    let tokens = sql_syntax::count_tokens(sql);
    let mut budget = session.memory.budget();
    let database = lock(&session.activity).database.1.clone();
    let [peak, retained] = [PARSING_BYTES, RETAINED_BYTES]
        .map(|[per_token, per_byte]| tokens * per_token + sql.len() * per_byte);
    budget.charge_bytes(peak).map_err(|error| {
        error.with_detail(format!(
            "Parsing the statement needs about {} MiB.",
            peak.div_ceil(1 << 20)
        ))
    })?;
    let sql = sql.to_owned();
    Ok(move || {
        let statements = sql_syntax::in_database(&database, || syntax::parse(&sql))?;
        budget.resize(retained);
        Ok((Arc::new(Text { sql, budget }), statements))
    })
}

fn single((text, mut statements): Statements, declared: &[Option<Type>]) -> Result<Arc<Source>> {
    ensure!(
        statements.len() <= 1,
        SYNTAX_ERROR,
        "cannot insert multiple commands into a prepared statement"
    );
    Ok(Source::new(
        statements
            .pop()
            .map_or(Statement::Empty, |(_, statement)| statement),
        declared,
        text,
    ))
}

fn batch((text, statements): Statements) -> Vec<Parsed> {
    let in_batch = statements.len() > 1;
    let parsed = |(range, statement)| Parsed {
        source: Source::new(statement, &[], text.clone()),
        arguments: Arguments::None,
        in_batch,
        range,
        query: None,
    };
    statements.into_iter().map(parsed).collect()
}

/// Parses one statement without the cache.
pub(super) fn parse_one(sql: &str, session: &SessionState) -> Result<Arc<Source>> {
    single(start(sql, session)?()?, &[])
}

/// The statements of a simple query, if each has a shape for which `source_of` has a tree.
fn from_shapes(
    sql: &str,
    mut source_of: impl FnMut(&Shape) -> Option<Arc<Source>>,
) -> Option<Vec<Parsed>> {
    let shapes = Shape::of_query(sql)?;
    let in_batch = shapes.len() > 1;
    let query: Option<Arc<str>> = in_batch.then(|| sql.into());
    let parsed = |(range, shape): (Range<usize>, Shape)| {
        let source = source_of(&shape)?;
        let arguments = if shape.values.is_empty() {
            Arguments::None
        } else {
            Arguments::Extracted(shape.values, sql[range.clone()].to_owned())
        };
        Some(Parsed {
            source,
            arguments,
            in_batch,
            range,
            query: query.clone(),
        })
    };
    shapes.into_iter().map(parsed).collect()
}

/// Statements by text and declared parameter types.
#[derive(Default)]
pub(super) struct StatementCache {
    by_text: HashMap<String, Vec<Arc<Source>>>,
    count: usize,
}

impl StatementCache {
    pub(super) fn get(&self, sql: &str, types: &[Option<Type>]) -> Option<Arc<Source>> {
        let sources = (sql.len() <= CACHED_TEXT_BYTES_MAX).then(|| self.by_text.get(sql))??;
        sources
            .iter()
            .find(|source| source.declared == types)
            .cloned()
    }

    fn insert(&mut self, sql: &str, source: &Arc<Source>) {
        if sql.len() <= CACHED_TEXT_BYTES_MAX {
            if self.count == CACHED_STATEMENTS_MAX {
                *self = Self::default();
            }
            self.by_text
                .entry(sql.to_owned())
                .or_default()
                .push(source.clone());
            self.count += 1;
        }
    }
}

impl Session {
    /// Splits a simple query into statements. After an error, call [`Session::fail`].
    pub fn parse(&mut self, sql: &str) -> Result<Vec<Parsed>> {
        match from_shapes(sql, |shape| self.source_of(shape)) {
            Some(statements) => Ok(statements),
            None => self.start_parsing(sql)?().map(batch),
        }
    }

    /// `None` after an error, which is then reported from the original text.
    fn source_of(&mut self, shape: &Shape) -> Option<Arc<Source>> {
        if let Some(source) = self.cache.get(&shape.text, &shape.types) {
            return Some(source);
        }
        let parse = self.start_parsing(&shape.text).ok()?;
        let source = single(parse().ok()?, &shape.types).ok()?;
        self.cache.insert(&shape.text, &source);
        Some(source)
    }

    /// Like [`Session::parse`], but off the I/O threads, and a cancel request ends it.
    pub async fn parse_query(&mut self, sql: &str) -> Result<Vec<Parsed>> {
        if let Some(cached) = from_shapes(sql, |shape| self.cache.get(&shape.text, &shape.types)) {
            return Ok(cached);
        }
        leave_io_thread().await;
        if sql.len() <= LARGE_TEXT_BYTES {
            self.parse(sql)
        } else {
            self.parse_text(sql).await.map(batch)
        }
    }

    /// The statement of a `Parse` message.
    pub(super) async fn source(
        &mut self,
        sql: &str,
        types: &[Option<Type>],
    ) -> Result<Arc<Source>> {
        if let Some(source) = self.cache.get(sql, types) {
            return Ok(source);
        }
        leave_io_thread().await;
        single(self.parse_text(sql).await?, types).inspect(|source| self.cache.insert(sql, source))
    }

    async fn parse_text(&mut self, sql: &str) -> Result<Statements> {
        let parse = self.start_parsing(sql)?;
        if sql.len() <= LARGE_TEXT_BYTES {
            return parse();
        }
        let interrupt = self
            .scope
            .session
            .canceller
            .start_statement(self.scope.session.settings().statement_timeout);
        interrupt
            .run(Box::pin(async {
                tokio::task::spawn_blocking(parse)
                    .await
                    .map_err(Error::internal)?
            }))
            .await
    }

    /// Cached statements give way to a new one.
    fn start_parsing(&mut self, sql: &str) -> Result<impl FnOnce() -> Result<Statements> + use<>> {
        start(sql, &self.scope.session).or_else(|_| {
            self.cache = StatementCache::default();
            start(sql, &self.scope.session)
        })
    }
}
