//! Runs the gateway's `/v1/sql` requests. Each is one line of JSON on an internal socket, and gets
//! a session of its own.

use crate::ACCEPT_BACKOFF;
use crate::connection::row_tag;
use crate::server::{Client, Server};
use crate::startup::may_contain_token;
use serde::{Deserialize, Serialize};
use sql_executor::{Outcome, Parsed, Status, leave_io_thread, with_offloading};
use sql_storage::Identity;
use sql_types::{Error, Result, sqlstate};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use subtle::ConstantTimeEq;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};

const REQUEST_BYTES_MAX: u64 = 2 << 20;
const REPLY_BYTES: usize = 4 << 20;
const ROWS_MAX: usize = 1000;
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct Request {
    secret: String,
    /// Already authenticated by the gateway.
    user: String,
    /// The password or token with which it logged in.
    token: Option<String>,
    origin: SocketAddr,
    database: String,
    query: String,
    /// Set if the request is traced.
    traceparent: Option<String>,
}

#[derive(Default, Serialize)]
struct Table {
    tag: String,
    columns: Vec<String>,
    rows: Vec<Vec<Option<String>>>,
    is_truncated: bool,
}

pub(crate) async fn serve(listener: UnixListener, server: Arc<Server>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(with_offloading(answer(
                stream,
                server.clone(),
            )))),
            Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
        }
    }
}

async fn answer(mut stream: UnixStream, server: Arc<Server>) -> io::Result<()> {
    // Any local user can connect to an abstract socket.
    if stream.peer_cred()?.uid() != rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    let mut line = String::new();
    BufReader::new((&mut stream).take(REQUEST_BYTES_MAX))
        .read_line(&mut line)
        .await?;
    leave_io_thread().await;
    let request: Request = serde_json::from_str(&line)?;
    if request
        .secret
        .as_bytes()
        .ct_ne(server.setup.secret.as_bytes())
        .into()
    {
        return Ok(());
    }
    let result = run_session(request, &server, &mut stream)
        .await
        .map_err(|error| (error.code, error.to_string()));
    stream.write_all(&serde_json::to_vec(&result)?).await
}

async fn run_session(
    request: Request,
    server: &Arc<Server>,
    stream: &mut UnixStream,
) -> Result<Vec<Table>> {
    let user = server
        .storage
        .users()
        .await?
        .into_iter()
        .find(|user| user.name == request.user);
    let user = user.ok_or_else(|| {
        Error::new(
            sqlstate::INVALID_AUTHORIZATION_SPECIFICATION,
            "this user may not use SQL",
        )
    })?;
    let mut client = Client::open(
        server,
        Identity {
            user,
            expiry_s: None,
        },
        request.origin,
        request.database,
        Vec::new(),
    )
    .await?;
    client.set_token(request.token.filter(|token| may_contain_token(token)));
    client.trace_parent = request.traceparent;
    let canceller = client.session.canceller();
    let revoked = client.revoked.clone();
    let cancel_when_unwanted = async {
        revoked.run_until_cancelled(stream.read_u8()).await;
        loop {
            canceller.cancel();
            tokio::time::sleep(CANCEL_INTERVAL).await;
        }
    };
    let result = tokio::select! {
        result = run_statements(&mut client, &request.query) => result,
        never = cancel_when_unwanted => never,
    };
    client.session.disconnect().await;
    result.inspect_err(|error| client.count_error(error))
}

async fn run_statements(client: &mut Client, sql: &str) -> Result<Vec<Table>> {
    let mut tables = Vec::new();
    let mut bytes = 0;
    for statement in client
        .session
        .parse_query(sql_types::utf8(sql.as_bytes())?)
        .await?
    {
        let started = Instant::now();
        let text = statement.text(sql);
        let result = run_statement(client, &statement, text, &mut bytes).await;
        client.count_statement(started, text, sql, result.as_ref().err());
        tables.extend(result?);
    }
    client.session.sync().await?;
    match client.session.status() {
        Status::Idle => Ok(tables),
        _ => Err(Error::new(
            sqlstate::ACTIVE_SQL_TRANSACTION,
            "the request ended without COMMIT, so its transaction was rolled back",
        )),
    }
}

/// `bytes` is the size of the reply so far.
async fn run_statement(
    client: &mut Client,
    statement: &Parsed,
    text: &str,
    bytes: &mut usize,
) -> Result<Option<Table>> {
    let result = client.session.run(statement).await;
    let mut table = Table::default();
    match client.audit(text, result).await? {
        Outcome::Empty => return Ok(None),
        Outcome::Done(tag) | Outcome::Deallocate(_, tag) => table.tag = tag.to_string(),
        Outcome::CopyIn { .. } | Outcome::CopyOut { .. } => {
            return Err(Error::unsupported("COPY over HTTP"));
        }
        Outcome::Rows {
            columns,
            mut rows,
            command,
        } => {
            let env = client.session.environment();
            let mut count = 0;
            while let Some(batch) = rows.next_batch().await? {
                count += batch.len();
                for row in batch {
                    if table.rows.len() < ROWS_MAX && *bytes < REPLY_BYTES {
                        let values = row.iter().zip(&*columns);
                        let texts: Vec<_> = values
                            .map(|(value, column)| {
                                (!value.is_null()).then(|| value.to_text(column.ty, &*env))
                            })
                            .collect();
                        *bytes += 4 * (texts.len() + 1)
                            + texts.iter().flatten().map(String::len).sum::<usize>();
                        table.rows.push(texts);
                    }
                }
            }
            table.columns = columns.iter().map(|column| column.name.clone()).collect();
            table.tag = row_tag(command, count);
            table.is_truncated = count > table.rows.len();
        }
    }
    Ok(Some(table))
}
