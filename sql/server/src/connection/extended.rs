//! The extended query protocol: prepared statements and portals.

use super::names::Kind;
use super::results::Formats;
use super::{Connection, row_tag};
use crate::wire::{Body, decode_value, environment, violation};
use pgwire::messages::data::ParameterDescription;
use pgwire::messages::extendedquery::{
    BindComplete, CloseComplete, ParseComplete, PortalSuspended,
};
use sql_executor::{
    Outcome, Prepared, Row, Rows, Session, Status, is_plain_parameter, leave_io_thread,
};
use sql_types::{Budget, Datum, Error, Result, Type, TypeArena, sqlstate};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

pub(super) const STATEMENTS: Kind = Kind {
    noun: "prepared statement",
    duplicate_code: sqlstate::DUPLICATE_PREPARED_STATEMENT,
    count_max: 16_384,
};
pub(super) const PORTALS: Kind = Kind {
    noun: "portal",
    duplicate_code: sqlstate::DUPLICATE_CURSOR,
    count_max: 1024,
};
const SYNC_MESSAGE: &[u8] = b"S\0\0\0\x04";

#[derive(Clone)]
pub(super) struct Statement {
    sql: Arc<str>,
    prepared: Arc<Prepared>,
}

pub(super) struct Portal {
    statement: Statement,
    formats: Formats,
    state: State,
    /// The reservation for the parameters or rows.
    budget: Budget,
    /// Set if its rows are read after later statements, to keep the types in them.
    _types: Option<TypeArena>,
}

enum State {
    Bound(Vec<Datum>),
    /// Executed. `rows` have been computed and not sent.
    Fetching {
        command: &'static str,
        rows: VecDeque<Row>,
        rest: Option<Rows>,
    },
    Finished,
}

impl Connection {
    pub(super) async fn parse(&mut self, mut body: Body<'_>) -> Result<()> {
        let message = body.0;
        let name = body.text()?;
        let sql = body.text()?;
        let oids = body.list(|body| body.i32().map(|oid| oid as u32))?;
        body.finish()?;
        let mut types = Vec::with_capacity(oids.len());
        for oid in oids {
            let is_given = oid != 0 && oid != Type::Unknown.oid();
            types.push(if is_given {
                Some(self.client.session.type_by_oid(oid).await?)
            } else {
                None
            });
        }
        self.statements.reserve(name)?;
        let session = &mut self.client.session;
        let unchecked = || session.prepare_unchecked(sql, &types);
        let prepared = match self.rewind.prepare(name, message, &self.wire, unchecked) {
            Some(prepared) => Ok(prepared),
            None => session.prepare(sql, &types).await,
        };
        match prepared {
            Ok(prepared) => {
                let sql: Arc<str> = sql.trim_start().into();
                if !name.is_empty() {
                    self.client
                        .session
                        .list_statement(name, sql.clone(), &prepared, false);
                }
                self.statements.insert(name, Statement { sql, prepared });
            }
            Err(error) => return self.client.audit(sql, Err(error)).await.map(drop),
        }
        self.wire.send(&ParseComplete::new())
    }

    pub(super) async fn bind(&mut self, mut body: Body<'_>) -> Result<()> {
        let name = body.text()?;
        let statement = self.statement(body.text()?)?;
        let types = statement.prepared.parameters();
        let input = Formats::parse(&mut body, Some(types.len()))?;
        let values = body.list(Body::value)?;
        let formats = Formats::parse(
            &mut body,
            statement.prepared.columns().map(|columns| columns.len()),
        )?;
        body.finish()?;
        if values.len() != types.len() {
            return Err(violation(format!(
                "bind message supplies {} parameters, but the statement requires {}",
                values.len(),
                types.len()
            )));
        }
        self.portals.reserve(name)?;
        let is_plain = |index: usize| {
            values[index]
                .is_none_or(|value| is_plain_parameter(types[index], value, input.is_binary(index)))
        };
        if !(0..values.len()).all(is_plain) {
            leave_io_thread().await;
        }
        let env = environment(&self.client.session, types.iter().copied());
        let mut budget = self.client.session.memory().budget();
        let parameters = values.into_iter().enumerate().map(|(index, value)| {
            let ty = types[index];
            let is_binary = input.is_binary(index);
            let datum = match (self.wire.charset, value) {
                (Some(charset), Some(value)) => {
                    crate::transcode::parameter(charset, value, ty, is_binary)
                        .and_then(|value| decode_value(Some(&value), ty, is_binary, &*env))
                }
                _ => decode_value(value, ty, is_binary, &*env),
            };
            let datum =
                datum.and_then(|datum| budget.charge_bytes(datum.memory_size()).map(|()| datum));
            datum.map_err(|error| error.with_context(format!("parameter ${}", index + 1)))
        });
        let state = State::Bound(parameters.collect::<Result<_>>()?);
        self.portals.insert(
            name,
            Portal {
                statement,
                formats,
                state,
                budget,
                _types: None,
            },
        );
        self.wire.send(&BindComplete::new())
    }

    pub(super) fn describe(&mut self, mut body: Body<'_>) -> Result<()> {
        let (prepared, formats) = match (body.bytes(1)?, body.text()?) {
            (b"S", name) => {
                let prepared = self.statement(name)?.prepared;
                self.wire.send(&ParameterDescription::new(
                    prepared.parameters().iter().map(|ty| ty.oid()).collect(),
                ))?;
                (prepared, Formats::default())
            }
            (b"P", name) => {
                let Some(portal) = self.portals.get(name) else {
                    let columns = self
                        .client
                        .session
                        .cursor_columns(name)
                        .ok_or_else(|| no_portal(name))?;
                    return self.describe_rows(Some(&columns), &Formats::default());
                };
                (portal.statement.prepared.clone(), portal.formats.clone())
            }
            _ => return Err(violation("invalid DESCRIBE message subtype")),
        };
        self.describe_rows(prepared.columns().map(|columns| &**columns), &formats)
    }

    pub(super) async fn execute(&mut self, mut body: Body<'_>) -> Result<()> {
        let name = body.text()?;
        let limit = usize::try_from(body.i32()?).ok().filter(|limit| *limit > 0);
        body.finish()?;
        let mut portal = self.portals.remove(name).ok_or_else(|| no_portal(name))?;
        match &mut portal.state {
            State::Bound(parameters) => {
                let parameters = std::mem::take(parameters);
                let started = Instant::now();
                let result = self.start_portal(&mut portal, parameters, limit).await;
                let error = result.as_ref().err();
                // After that error, the statement runs again.
                if !error.is_some_and(Session::is_outdated_description) {
                    let text = &portal.statement.sql;
                    self.client.count_statement(started, text, "", error);
                }
                result?;
            }
            _ => {
                self.client.session.resume();
                leave_io_thread().await;
                Box::pin(self.fetch(&mut portal, limit)).await?;
            }
        }
        self.portals.insert(name, portal);
        Ok(())
    }

    pub(super) fn close(&mut self, mut body: Body<'_>) -> Result<()> {
        match (body.bytes(1)?, body.text()?) {
            (b"S", name) => {
                self.client.session.unlist_statement(name, false);
                self.statements.remove(name);
            }
            (b"P", name) => drop(self.portals.remove(name)),
            _ => return Err(violation("invalid CLOSE message subtype")),
        }
        self.wire.send(&CloseComplete::new())
    }

    pub(super) fn statement(&self, name: &str) -> Result<Statement> {
        let missing = || {
            Error::new(
                sqlstate::INVALID_SQL_STATEMENT_NAME,
                format!("prepared statement \"{name}\" does not exist"),
            )
        };
        self.statements.get(name).cloned().ok_or_else(missing)
    }

    async fn start_portal(
        &mut self,
        portal: &mut Portal,
        parameters: Vec<Datum>,
        limit: Option<usize>,
    ) -> Result<()> {
        let session = &mut self.client.session;
        let prepared = &portal.statement.prepared;
        // Converting the rows to another encoding could fail after the commit.
        if self.wire.buffered().starts_with(SYNC_MESSAGE) && self.wire.charset.is_none() {
            session.expect_sync();
        }
        let result = match limit {
            Some(_) => Box::pin(session.execute_suspendable(prepared, parameters)).await,
            None => session.execute(prepared, parameters).await,
        };
        let outcome = self.client.audit(&portal.statement.sql, result).await?;
        portal.state = match outcome {
            Outcome::Rows { rows, command, .. } if limit.is_some() => {
                portal._types = Some(self.client.session.types().clone());
                portal.state = State::Fetching {
                    command,
                    rows: VecDeque::new(),
                    rest: Some(rows),
                };
                return Box::pin(self.fetch(portal, limit)).await;
            }
            Outcome::Rows { command, .. } => State::Fetching {
                command,
                rows: VecDeque::new(),
                rest: None,
            },
            _ => State::Finished,
        };
        let tag = self.send_outcome(outcome, &portal.formats).await?;
        self.complete(tag)
    }

    async fn fetch(&mut self, portal: &mut Portal, limit: Option<usize>) -> Result<()> {
        if matches!(self.client.session.status(), Status::Failed) {
            let message =
                "current transaction is aborted, commands ignored until end of transaction block";
            return Err(Error::new(sqlstate::IN_FAILED_SQL_TRANSACTION, message));
        }
        let (
            State::Fetching {
                command,
                rows,
                rest,
            },
            Some(columns),
        ) = (&mut portal.state, portal.statement.prepared.columns())
        else {
            return Err(Error::new(
                sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "portal cannot be run",
            ));
        };
        let mut count = 0;
        while Some(count) != limit {
            if !rows.is_empty() {
                let batch: Vec<_> = rows
                    .drain(..rows.len().min(limit.unwrap_or(usize::MAX) - count))
                    .collect();
                batch.iter().for_each(|row| portal.budget.release_row(row));
                count += self
                    .send_rows(Rows::Ready(batch), columns, &portal.formats)
                    .await?;
            } else if let Some(mut source) = rest.take()
                && let Some(batch) = self
                    .client
                    .session
                    .next_suspended_batch(&mut source)
                    .await?
            {
                batch
                    .iter()
                    .try_for_each(|row| portal.budget.charge_row(row))?;
                *rows = batch.into();
                *rest = Some(source);
            } else {
                break;
            }
        }
        if Some(count) == limit {
            self.wire.send(&PortalSuspended::new())
        } else {
            self.complete(Some(row_tag(command, count)))
        }
    }
}

fn no_portal(name: &str) -> Error {
    Error::new(
        sqlstate::INVALID_CURSOR_NAME,
        format!("portal \"{name}\" does not exist"),
    )
}
