//! The message loop of an authenticated connection, and the simple query protocol.

mod extended;
mod names;
mod results;
mod rewind;

pub(crate) use results::row_tag;

use crate::server::Client;
use crate::transcode;
use crate::wire::{Body, MESSAGE_BYTES_MAX, Wire, violation};
use bytes::Bytes;
use futures::FutureExt;
use names::Names;
use pgwire::messages::response::{
    CommandComplete, EmptyQueryResponse, NotificationResponse, ReadyForQuery, TransactionStatus,
};
use pgwire::messages::startup::ParameterStatus;
use results::Formats;
use rewind::Rewind;
use sql_executor::{Events, Outcome, Parsed, Status, leave_io_thread, return_to_io_thread};
use sql_types::{Budget, Error, Result, sqlstate};
use std::panic::AssertUnwindSafe;
use std::time::Instant;

/// A longer message counts toward the session's memory, and is handled off the I/O threads.
const SHORT_MESSAGE_BYTES: usize = 8 * 1024;

/// A message's type, and its body with the reservation for it. The body is an error if there was no
/// memory for it.
type Message = (u8, Result<(Bytes, Option<Budget>)>);

struct Connection {
    wire: Wire,
    client: Client,
    events: Events,
    statements: Names<extended::Statement>,
    portals: Names<extended::Portal>,
    rewind: Rewind,
}

pub(crate) async fn serve(wire: Wire, client: Client) {
    let mut connection = Connection {
        wire,
        events: client.session.events(),
        client,
        statements: Names::new(&extended::STATEMENTS),
        portals: Names::new(&extended::PORTALS),
        rewind: Rewind::default(),
    };
    let result = AssertUnwindSafe(connection.run()).catch_unwind().await;
    connection.client.session.disconnect().await;
    drop(connection.client);
    if let Err(error) =
        result.unwrap_or_else(|_| Err(Error::internal("the session crashed; see the server's log")))
    {
        connection.wire.close_with(&error).await;
    }
}

impl Connection {
    /// An error ends the connection.
    async fn run(&mut self) -> Result<()> {
        self.ready().await?;
        // After an error, the extended protocol ignores messages until the next Sync.
        let mut is_skipping = false;
        loop {
            let (kind, message) = match self.take_short_message() {
                Some(message) => message,
                None => self.next_request().await?,
            };
            let message = match self.wire.charset {
                Some(charset) => message.and_then(|(bytes, budget)| {
                    Ok((transcode::request(charset, kind, &bytes)?.into(), budget))
                }),
                None => message,
            };
            let body = Body(message.as_ref().map_or(&[], |(bytes, _)| bytes));
            let result = match kind {
                b'X' => return Ok(()),
                b'S' => Ok(()),
                _ if is_skipping => continue,
                _ if let (Err(error), false) = (&message, kind == b'd') => Err(error.clone()),
                b'Q' => self.simple_query(body).await,
                b'P' => self.parse(body).await,
                b'B' => self.bind(body).await,
                b'D' => self.describe(body),
                b'E' => self.execute(body).await,
                b'C' => self.close(body),
                b'H' => self.wire.flush().await,
                b'F' => Err(Error::unsupported("the function call protocol")),
                // The rest of a COPY that has failed.
                b'd' | b'c' | b'f' => continue,
                _ => return Err(violation(format!("invalid frontend message type {kind}"))),
            };
            if self.rewind.is_held_after(kind, &result, &mut self.wire) {
                continue;
            }
            if let Err(error) = result {
                Box::pin(self.fail(error)).await?;
                is_skipping = true;
            }
            if matches!(kind, b'S' | b'Q' | b'F') {
                is_skipping = false;
                self.ready().await?;
            } else if is_skipping {
                self.wire.flush().await?;
            } else {
                self.wire.flush_if_full().await?;
            }
        }
    }

    async fn next_request(&mut self) -> Result<Message> {
        let Some(limit) = self.client.session.idle_timeout() else {
            return self.wait_for_request().await;
        };
        let (code, cause) = match self.client.session.status() {
            Status::Idle => ("57P05", "idle-session"),
            _ => (
                sqlstate::IDLE_IN_TRANSACTION_SESSION_TIMEOUT,
                "idle-in-transaction",
            ),
        };
        Box::pin(tokio::time::timeout(limit, self.wait_for_request()))
            .await
            .map_err(|_| {
                Error::new(
                    code,
                    format!("terminating connection due to {cause} timeout"),
                )
            })?
    }

    /// Passes on notifications until the client sends something.
    async fn wait_for_request(&mut self) -> Result<Message> {
        while !self.wire.has_input() {
            tokio::select! {
             biased;
             result = self.wire.peek() => result.map(drop)?,
             () = self.client.revoked.cancelled() => break,
             () = self.events.changed() => {
              self.send_notifications()?;
              self.wire.flush().await?;
             }
            }
        }
        self.receive().await
    }

    fn send_notifications(&mut self) -> Result<()> {
        for event in self.events.take(self.client.session.status())? {
            self.wire.send(&NotificationResponse::new(
                event.process_id,
                event.channel.clone(),
                event.payload.clone(),
            ))?;
        }
        Ok(())
    }

    fn take_short_message(&mut self) -> Option<Message> {
        if self.client.revoked.is_cancelled() {
            return None;
        }
        self.wire
            .take_buffered(SHORT_MESSAGE_BYTES)
            .map(|(kind, body)| (kind, Ok((body, None))))
    }

    async fn receive(&mut self) -> Result<Message> {
        if let Some(message) = self.take_short_message() {
            return Ok(message);
        }
        let wire = &mut self.wire;
        let mut budget = self.client.session.memory().budget();
        let message = self.client.revoked.run_until_cancelled(async {
            let (kind, len) = wire.peek().await?;
            if (SHORT_MESSAGE_BYTES..=MESSAGE_BYTES_MAX).contains(&len) {
                leave_io_thread().await;
                // The buffer grows by doubling, and then the body is decoded.
                if let Err(error) = budget.charge_bytes(2 * len) {
                    return wire.skip().await.map(|()| (kind, Err(error)));
                }
            }
            Ok((
                kind,
                Ok((wire.receive(MESSAGE_BYTES_MAX).await?.1, Some(budget))),
            ))
        });
        let message = Box::pin(message).await;
        message.unwrap_or_else(|| {
            Err(Error::new(
                sqlstate::ADMIN_SHUTDOWN,
                "terminating connection because the user's permissions changed or its token \
                 expired",
            ))
        })
    }

    async fn simple_query(&mut self, mut body: Body<'_>) -> Result<()> {
        let sql = body.text()?;
        body.finish()?;
        self.statements.remove("");
        self.portals.remove("");
        let statements = self.client.session.parse_query(sql).await?;
        for (index, statement) in statements.iter().enumerate() {
            let started = Instant::now();
            let text = statement.text(sql);
            let result = self
                .run_statement(statement, text, index, statements.len())
                .await;
            self.client
                .count_statement(started, text, sql, result.as_ref().err());
            result?;
            self.wire.flush_if_full().await?;
        }
        if statements.is_empty() {
            self.complete(None)
        } else {
            Ok(())
        }
    }

    /// Runs one of the `count` statements of a simple query.
    async fn run_statement(
        &mut self,
        statement: &Parsed,
        text: &str,
        index: usize,
        count: usize,
    ) -> Result<()> {
        if count == 1 && self.wire.charset.is_none() {
            self.client.session.expect_sync();
        }
        let result = self.client.session.run(statement).await;
        let outcome = self.client.audit(text, result).await?;
        if let Outcome::Rows { columns, .. } = &outcome {
            self.describe_rows(Some(columns), &Formats::default())?;
        }
        let tag = self.send_outcome(outcome, &Formats::default()).await?;
        // The last tag shows the client that the implicit transaction has committed.
        if index + 1 == count {
            self.client.session.sync().await?;
        }
        self.complete(tag)
    }

    fn complete(&mut self, tag: Option<String>) -> Result<()> {
        self.send_notices()?;
        // The rest of a batch already uses a new encoding.
        if matches!(tag.as_deref(), Some("SET" | "RESET")) {
            self.wire.charset = self
                .client
                .session
                .setting("client_encoding")
                .and_then(|name| transcode::charset(&name));
        }
        match tag {
            Some(tag) => self.wire.send(&CommandComplete::new(tag)),
            None => self.wire.send(&EmptyQueryResponse::new()),
        }
    }

    async fn fail(&mut self, error: Error) -> Result<()> {
        if matches!(
            error.code,
            sqlstate::CONNECTION_FAILURE | sqlstate::ADMIN_SHUTDOWN
        ) {
            return Err(error);
        }
        self.events.take(Status::Failed)?;
        self.client.session.fail().await;
        self.client.count_error(&error);
        self.send_notices()?;
        self.wire.report("ERROR", &error)
    }

    /// Ends the implicit transaction and asks for the next query.
    async fn ready(&mut self) -> Result<()> {
        if let Err(error) = self.client.session.sync().await {
            Box::pin(self.fail(error)).await?;
        }
        self.send_notices()?;
        self.send_notifications()?;
        for (name, value) in self.client.session.take_parameter_changes() {
            if name == "client_encoding" {
                self.wire.charset = transcode::charset(&value);
            }
            self.wire
                .send(&ParameterStatus::new(name.to_owned(), value))?;
        }
        let status = match self.client.session.status() {
            Status::Idle => TransactionStatus::Idle,
            Status::InTransaction => TransactionStatus::Transaction,
            Status::Failed => TransactionStatus::Error,
        };
        if status == TransactionStatus::Idle {
            self.portals.clear();
        }
        self.wire.send(&ReadyForQuery::new(status))?;
        return_to_io_thread();
        self.wire.flush().await
    }

    fn send_notices(&mut self) -> Result<()> {
        self.client
            .session
            .take_notices()
            .iter()
            .try_for_each(|notice| self.wire.report(notice.severity, &notice.error))
    }
}
