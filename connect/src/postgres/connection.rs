//! One PostgreSQL connection. Results are streamed, so it holds one row at a time.

use super::config::Config;
use crate::error::{Error, Result};
use crate::stream::Stream;
use bytes::{Buf, Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use postgres_protocol::IsNull;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Header, Message};
use postgres_protocol::message::frontend;
use std::io::{self, ErrorKind, Read};
use std::time::Duration;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 64 << 10;
/// The acknowledgements of this many statements fit into a socket buffer, so sending cannot
/// deadlock.
const PIPELINE_DEPTH: usize = 500;
const TEXT_FORMAT: i16 = 0;
const BINARY_FORMAT: i16 = 1;
/// postgres-protocol does not parse this message.
const COPY_BOTH_RESPONSE_TAG: u8 = b'W';

const SETTINGS: [(&str, &str); 14] = [
    ("application_name", "corewheel-connect"),
    // The text of a value must not depend on the defaults of a server or role.
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO, YMD"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("bytea_output", "hex"),
    ("extra_float_digits", "3"),
    ("lc_monetary", "C"),
    // A policy that would hide rows becomes an error.
    ("row_security", "off"),
    ("statement_timeout", "0"),
    ("lock_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("idle_session_timeout", "0"),
    // The cost of recursive catalog queries is overestimated, and compiling them takes far longer
    // than running them.
    ("jit", "off"),
];

pub(crate) struct Connection {
    stream: Stream,
    input: BytesMut,
    chunk: Vec<u8>,
}

impl Connection {
    pub(crate) fn open(config: &Config, settings: &[(&str, &str)]) -> Result<Connection> {
        let failed = |error: Error| error.about(format!("PostgreSQL at {}", config.address));
        let mut connection = Connection {
            stream: connect(config).map_err(failed)?,
            input: BytesMut::new(),
            chunk: vec![0; READ_BYTES],
        };
        let login = [
            ("user", config.user.as_str()),
            ("database", &config.database),
        ];
        connection.send(|out| {
            frontend::startup_message([&login[..], &SETTINGS, settings].concat(), out)
        })?;
        connection.authenticate(config)?;
        connection.read_rows(|_| Ok(()))?;
        connection.stream.socket.set_read_timeout(None)?;
        Ok(connection)
    }

    fn authenticate(&mut self, config: &Config) -> Result<()> {
        let fatal = |text: &str| Error::Fatal(format!("PostgreSQL {text}"));
        let missing = || fatal("requires a password: use --postgres-password-file or PGPASSWORD");
        let password = || {
            config
                .password
                .as_deref()
                .map(str::as_bytes)
                .ok_or_else(missing)
        };
        let unexpected = || fatal("did not complete the authentication");
        match self.receive()? {
            Message::AuthenticationOk => return Ok(()),
            Message::AuthenticationCleartextPassword if config.tls.is_some() => {
                let password = password()?;
                self.send(|out| frontend::password_message(password, out))?;
            }
            Message::AuthenticationMd5Password(body) => {
                let hash = md5_hash(config.user.as_bytes(), password()?, body.salt());
                self.send(|out| frontend::password_message(hash.as_bytes(), out))?;
            }
            Message::AuthenticationSasl(_) => {
                let mut scram = ScramSha256::new(password()?, ChannelBinding::unsupported());
                self.send(|out| {
                    frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), out)
                })?;
                let Message::AuthenticationSaslContinue(body) = self.receive()? else {
                    return Err(unexpected());
                };
                scram.update(body.data()).map_err(io_error)?;
                self.send(|out| frontend::sasl_response(scram.message(), out))?;
                let Message::AuthenticationSaslFinal(body) = self.receive()? else {
                    return Err(unexpected());
                };
                scram.finish(body.data()).map_err(io_error)?;
            }
            _ => {
                return Err(fatal(
                    "asks for an unsupported authentication method; use scram-sha-256, md5, cert, \
                     or password with TLS",
                ));
            }
        }
        if matches!(self.receive()?, Message::AuthenticationOk) {
            Ok(())
        } else {
            Err(unexpected())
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
        loop {
            match self.receive() {
                Ok(Message::DataRow(row)) => visit(&row)?,
                Ok(Message::ReadyForQuery(_)) => return Ok(()),
                Ok(_) => {}
                // The only error after which callers go on using the connection.
                Err(error @ Error::InvalidValue(_)) => {
                    return self.read_rows(visit).and(Err(error));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Runs `START_REPLICATION`. From then on, [`Connection::fill`] waits for at most
    /// `poll_interval`.
    pub(crate) fn start_copy_both(&mut self, command: &str, poll_interval: Duration) -> Result<()> {
        self.send(|out| frontend::query(command, out))?;
        loop {
            match Header::parse(&self.input)
                .map_err(io_error)?
                .filter(|header| self.input.len() > header.len() as usize)
            {
                Some(header) if header.tag() == COPY_BOTH_RESPONSE_TAG => {
                    self.input.advance(header.len() as usize + 1);
                    return Ok(self.stream.socket.set_read_timeout(Some(poll_interval))?);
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
                Some(Message::NoticeResponse(_) | Message::ParameterStatus(_)) => {}
                Some(_) => {
                    return Err(Error::Transient(
                        "PostgreSQL ended the replication stream".into(),
                    ));
                }
            }
        }
    }

    pub(crate) fn send_copy_data(&mut self, data: &[u8]) -> Result<()> {
        self.send(|out| frontend::CopyData::new(data).map(|message| message.write(out)))
    }

    /// Reads more input. Returns false on a timeout.
    pub(crate) fn fill(&mut self) -> Result<bool> {
        match self.stream.read(&mut self.chunk) {
            Ok(0) => return Err(io_error(ErrorKind::UnexpectedEof.into())),
            Ok(count) => self.input.extend_from_slice(&self.chunk[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(io_error(error)),
        }
        Ok(true)
    }

    fn receive(&mut self) -> Result<Message> {
        loop {
            match self.buffered()? {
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

    fn send(&mut self, encode: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<()> {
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

fn connect(config: &Config) -> Result<Stream> {
    let mut stream = Stream::connect(&config.address, LOGIN_TIMEOUT)?;
    let Some(tls) = &config.tls else {
        return Ok(stream);
    };
    let mut request = BytesMut::new();
    let mut answer = [0];
    frontend::ssl_request(&mut request);
    stream.send(&request)?;
    // Exactly one byte, so that no plaintext is mistaken for data from the TLS session.
    stream.read_exact(&mut answer)?;
    if answer != *b"S" {
        return Err(Error::Fatal(
            "the server does not offer TLS; add ?sslmode=disable to connect without it".into(),
        ));
    }
    stream.start_tls(tls, &config.address.host)?;
    Ok(stream)
}

fn io_error(error: io::Error) -> Error {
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
        // Connection failures, deadlocks, exhausted resources and shutdowns.
        Some("08" | "40" | "53" | "57") => Error::Transient,
        // The slot is in use, the server is a standby, or it ended an idle transaction.
        _ if ["55006", "25006", "25P03"].contains(&code.as_str()) => Error::Transient,
        Some("22" | "23") => Error::InvalidValue,
        _ => Error::Fatal,
    };
    let text: Vec<_> = [b'M', b'D', b'H'].into_iter().filter_map(field).collect();
    kind(format!("PostgreSQL: {} (SQLSTATE {code})", text.join("; ")))
}
