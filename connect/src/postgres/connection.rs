//! One PostgreSQL connection. Results are streamed, so it holds one row at a time.

use super::config::Config;
use super::login::{self, Settings};
use super::pooler;
use crate::error::{Error, Result};
use crate::heartbeat;
use crate::stream::Stream;
use bytes::{Buf, Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use postgres_protocol::IsNull;
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Header, Message};
use postgres_protocol::message::frontend;
use std::io::{self, ErrorKind, Read};
use std::time::Duration;

const READ_BYTES: usize = 64 << 10;
/// The acknowledgements of this many statements fit into a socket buffer, so sending cannot
/// deadlock.
const PIPELINE_DEPTH: usize = 500;
const TEXT_FORMAT: i16 = 0;
const BINARY_FORMAT: i16 = 1;
/// postgres-protocol does not parse this message.
const COPY_BOTH_RESPONSE_TAG: u8 = b'W';

/// The status in `ReadyForQuery` outside a transaction.
const IDLE_STATUS: u8 = b'I';

/// It stays usable after the server has refused a statement.
pub(crate) struct Connection {
    stream: Stream,
    input: BytesMut,
    chunk: Vec<u8>,
    major_version: u32,
    is_in_transaction: bool,
    has_stream_notice: bool,
}

impl Connection {
    pub(crate) fn open(config: &Config, settings: Settings<'_>) -> Result<Connection> {
        login::open(config, settings)
    }

    pub(super) fn new(stream: Stream) -> Connection {
        Connection {
            stream,
            input: BytesMut::new(),
            chunk: vec![0; READ_BYTES],
            major_version: 0,
            is_in_transaction: false,
            has_stream_notice: false,
        }
    }

    /// Reads what follows the authentication.
    pub(super) fn finish_startup(&mut self) -> Result<()> {
        loop {
            match self.receive()? {
                Message::ParameterStatus(body) if body.name()? == "server_version" => {
                    let mut numbers = body.value()?.split(|digit: char| !digit.is_ascii_digit());
                    self.major_version = numbers
                        .next()
                        .and_then(|major| major.parse().ok())
                        .unwrap_or(0);
                }
                Message::ReadyForQuery(_) => {
                    return Ok(self.stream.socket.set_read_timeout(None)?);
                }
                _ => {}
            }
        }
    }

    pub(crate) fn major_version(&self) -> u32 {
        self.major_version
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.is_in_transaction
    }

    /// The settings, each to be set to 0, with which this server would end long statements and
    /// transactions.
    pub(crate) fn statement_timeouts(&self) -> &'static [&'static str] {
        if self.major_version >= 17 {
            &["statement_timeout", "transaction_timeout"]
        } else {
            &["statement_timeout"]
        }
    }

    /// Returns rows of `N` columns, with NULL as an empty string.
    pub(crate) fn query<const N: usize>(
        &mut self,
        sql: &str,
        parameters: &[&str],
    ) -> Result<Vec<[String; N]>> {
        let mut rows = Vec::new();
        self.for_each_row(sql, parameters, |row| {
            rows.push(std::array::from_fn(|index| {
                row.get(index)
                    .copied()
                    .flatten()
                    .unwrap_or_default()
                    .to_owned()
            }));
            Ok(())
        })?;
        Ok(rows)
    }

    pub(crate) fn query_one<const N: usize>(
        &mut self,
        sql: &str,
        parameters: &[&str],
    ) -> Result<[String; N]> {
        self.query(sql, parameters)?
            .pop()
            .ok_or_else(|| Error::Fatal(format!("PostgreSQL returned no row for {sql}")))
    }

    pub(crate) fn execute(&mut self, sql: &str) -> Result<()> {
        self.for_each_row(sql, &[], |_| Ok(()))
    }

    /// Parses and analyzes one statement without running it.
    pub(crate) fn check_syntax(&mut self, sql: &str) -> Result<()> {
        self.send_statement(sql, TEXT_FORMAT, &[])?;
        self.read_rows(|_| Ok(()))
    }

    /// A replication connection takes no parameters. If `visit` fails, the connection is unusable.
    pub(crate) fn for_each_row(
        &mut self,
        sql: &str,
        parameters: &[&str],
        mut visit: impl FnMut(&[Option<&str>]) -> Result<()>,
    ) -> Result<()> {
        if parameters.is_empty() {
            self.send(|out| frontend::query(sql, out))?;
        } else {
            self.send_statement(
                sql,
                TEXT_FORMAT,
                &[parameters
                    .iter()
                    .map(|text| Some(text.as_bytes()))
                    .collect()],
            )?;
        }
        self.read_rows(|row| {
            let text = |range| {
                str::from_utf8(&row.buffer()[range])
                    .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
            };
            visit(
                &row.ranges()
                    .map(|range| range.map(text).transpose())
                    .collect::<Vec<_>>()
                    .map_err(io_error)?,
            )
        })
    }

    /// Runs a statement once for each list of parameters. Values are in the binary format: for
    /// `text` and `bytea`, their bytes.
    pub(crate) fn run_binary(
        &mut self,
        sql: &str,
        runs: &[Vec<Option<&[u8]>>],
        mut visit: impl FnMut(&[Option<&[u8]>]) -> Result<()>,
    ) -> Result<()> {
        runs.chunks(PIPELINE_DEPTH).try_for_each(|runs| {
            self.send_statement(sql, BINARY_FORMAT, runs)?;
            self.read_rows(|row| {
                visit(
                    &row.ranges()
                        .map(|range| Ok(range.map(|range| &row.buffer()[range])))
                        .collect::<Vec<_>>()
                        .map_err(io_error)?,
                )
            })
        })
    }

    fn send_statement(
        &mut self,
        sql: &str,
        format: i16,
        runs: &[Vec<Option<&[u8]>>],
    ) -> Result<()> {
        let put = |value: &Option<&[u8]>, out: &mut BytesMut| {
            out.extend_from_slice(value.unwrap_or_default());
            Ok(if value.is_some() {
                IsNull::No
            } else {
                IsNull::Yes
            })
        };
        self.send(|out| {
            frontend::parse("", sql, [], out)?;
            for parameters in runs {
                frontend::bind("", "", [format], parameters, put, [format], out)
                    .map_err(|_| ErrorKind::InvalidInput)?;
                frontend::execute("", 0, out)?;
            }
            frontend::sync(out);
            Ok(())
        })
    }

    fn read_rows(&mut self, mut visit: impl FnMut(&DataRowBody) -> Result<()>) -> Result<()> {
        let mut outcome = Ok(());
        loop {
            match self.next_message() {
                Ok(Message::DataRow(row)) => visit(&row)?,
                Ok(Message::ErrorResponse(body)) => outcome = outcome.and(Err(server_error(&body))),
                Ok(Message::ReadyForQuery(body)) => {
                    self.is_in_transaction = body.status() != IDLE_STATUS;
                    return outcome;
                }
                Ok(_) => {}
                // The server's error explains why it has closed the connection.
                Err(error) => return outcome.and(Err(error)),
            }
        }
    }

    /// Runs `START_REPLICATION`.
    pub(crate) fn start_copy_both(&mut self, command: &str) -> Result<()> {
        self.send(|out| frontend::query(command, out))?;
        loop {
            match Header::parse(&self.input)
                .map_err(io_error)?
                .filter(|header| self.input.len() > header.len() as usize)
            {
                Some(header) if header.tag() == COPY_BOTH_RESPONSE_TAG => {
                    self.input.advance(header.len() as usize + 1);
                    return Ok(());
                }
                Some(_) => drop(self.buffered()?),
                None => drop(self.fill()?),
            }
        }
    }

    /// The next replication message, if it has already been read.
    pub(crate) fn buffered_copy_data(&mut self) -> Result<Option<Bytes>> {
        loop {
            match self.buffered()? {
                None => return Ok(None),
                Some(Message::CopyData(body)) => return Ok(Some(body.into_bytes())),
                Some(Message::NoticeResponse(_)) => self.has_stream_notice = true,
                Some(Message::ParameterStatus(_)) => {}
                Some(_) => {
                    return Err(Error::Transient(
                        "PostgreSQL ended the replication stream".into(),
                    ));
                }
            }
        }
    }

    /// Whether the replication stream has had a warning or notice since the last call.
    pub(crate) fn take_stream_notice(&mut self) -> bool {
        std::mem::take(&mut self.has_stream_notice)
    }

    pub(crate) fn send_copy_data(&mut self, data: &[u8]) -> Result<()> {
        self.send(|out| frontend::CopyData::new(data).map(|message| message.write(out)))
    }

    /// Reads more of the replication stream. Returns false if there is none within `timeout`.
    pub(crate) fn poll(&mut self, timeout: Duration) -> Result<bool> {
        if !timeout.is_zero() {
            self.stream.socket.set_read_timeout(Some(timeout))?;
            return self.fill();
        }
        self.stream.socket.set_nonblocking(true)?;
        let has_read = self.fill();
        self.stream.socket.set_nonblocking(false)?;
        has_read
    }

    /// Reads more input. Returns false on a timeout.
    fn fill(&mut self) -> Result<bool> {
        heartbeat::beat();
        match self.stream.read(&mut self.chunk) {
            Ok(0) => return Err(io_error(ErrorKind::UnexpectedEof.into())),
            Ok(count) => self.input.extend_from_slice(&self.chunk[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(io_error(error)),
        }
        Ok(true)
    }

    pub(super) fn receive(&mut self) -> Result<Message> {
        match self.next_message()? {
            Message::ErrorResponse(body) => Err(server_error(&body)),
            message => Ok(message),
        }
    }

    fn next_message(&mut self) -> Result<Message> {
        loop {
            match Message::parse(&mut self.input).map_err(io_error)? {
                Some(Message::NoticeResponse(_)) => {}
                Some(message) => return Ok(message),
                None if self.fill()? => {}
                None => return Err(io_error(ErrorKind::WouldBlock.into())),
            }
        }
    }

    fn buffered(&mut self) -> Result<Option<Message>> {
        match Message::parse(&mut self.input).map_err(io_error)? {
            Some(Message::ErrorResponse(body)) => Err(server_error(&body)),
            message => Ok(message),
        }
    }

    pub(super) fn send(
        &mut self,
        encode: impl FnOnce(&mut BytesMut) -> io::Result<()>,
    ) -> Result<()> {
        let mut out = BytesMut::new();
        encode(&mut out)
            .and_then(|()| self.stream.send(&out))
            .map_err(io_error)
    }
}

impl Drop for Connection {
    /// Keeps "unexpected EOF" out of the server's log.
    fn drop(&mut self) {
        let mut out = BytesMut::new();
        frontend::terminate(&mut out);
        let _ = self.stream.send(&out);
    }
}

pub(super) fn io_error(error: io::Error) -> Error {
    Error::from(error).about("PostgreSQL")
}

fn server_error(body: &ErrorResponseBody) -> Error {
    let field = |tag| {
        Some(
            String::from_utf8_lossy(
                body.fields()
                    .find(|field| Ok(field.type_() == tag))
                    .ok()??
                    .value_bytes(),
            )
            .into_owned(),
        )
    };
    let code = field(b'C').unwrap_or_default();
    let kind = match code.get(..2) {
        _ if code == pooler::SQLSTATE => pooler::classify,
        // Connection failures, deadlocks, exhausted resources and shutdowns.
        Some("08" | "40" | "53" | "57") => Error::Transient,
        // The slot is in use, the server is a standby, or a transaction or a lock wait timed out.
        _ if ["55006", "25006", "25P03", "25P04", "55P03"].contains(&code.as_str()) => {
            Error::Transient
        }
        Some("22" | "23") => Error::InvalidValue,
        _ => Error::Fatal,
    };
    let text: Vec<_> = (*b"MDH").into_iter().filter_map(field).collect();
    kind(format!("PostgreSQL: {} (SQLSTATE {code})", text.join("; ")))
}
