//! Finds the SQL process beside a store's leader, and connects to its query worker.
//!
//! The caller sends a line with the worker's token and its own version. Only the worker's engine
//! reveals that token.

use crate::link::Connection;
use crate::{Config, Database, Place, Storage, lock};
use ring::hmac;
use sql_types::Result;
use std::io;
use std::time::Duration;
use subtle::ConstantTimeEq;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

/// How long a store is assumed to stay where it was. A worker reads any store correctly, so this
/// affects only speed.
const LOCATION_TTL: Duration = Duration::from_secs(2);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const HELLO_BYTES: usize = 128;
/// Makes the far end of a tunnel leave the engine for the worker.
const SWITCH: &[u8] = b"SQLWORKER\r\n";
const READY: u8 = b'+';

/// The query worker of a node.
#[derive(Clone, PartialEq, Eq)]
pub struct Worker {
    /// The name of the group that the node leads.
    pub group: String,
    /// For [`Storage::connect_worker`]. It is a credential.
    pub address: String,
    /// Whether it is this process.
    pub is_local: bool,
}

impl Config {
    pub(crate) fn worker_token(&self) -> String {
        hex::encode(hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes()),
            b"worker",
        ))
    }
}

fn hello(token: &str, version: &str) -> String {
    format!("{:HELLO_BYTES$}", format!("{token} {version}"))
}

async fn expect_ready(stream: &mut UnixStream) -> io::Result<()> {
    let is_ready = stream.read_u8().await.is_ok_and(|byte| byte == READY);
    is_ready.ok_or_else(|| {
        io::Error::other("a group's leader has changed, or runs no SQL process of this version")
    })
}

/// Any local user can bind or connect to an abstract socket.
fn check_user(stream: &UnixStream) -> io::Result<()> {
    (stream.peer_cred()?.uid() == rustix::process::geteuid().as_raw())
        .ok_or(io::ErrorKind::PermissionDenied.into())
}

impl Database {
    /// The worker that was recently beside a store.
    pub async fn worker(&self, place: Place) -> Result<Worker> {
        let store = self.store(place);
        if let Some((_, worker)) = lock(&store.worker)
            .as_ref()
            .filter(|(found, _)| found.elapsed() < LOCATION_TTL)
        {
            return Ok(worker.clone());
        }
        let (worker, _) = self.locate(place).await?;
        *lock(&store.worker) = Some((Instant::now(), worker.clone()));
        Ok(worker)
    }
}

impl Storage {
    /// The socket on which this process's worker must listen.
    pub fn worker_socket(&self) -> String {
        format!("\0{}.worker", self.config().socket)
    }

    /// Opens a stream to a worker of the same version, through a peer tunnel unless it is this
    /// process's.
    pub async fn connect_worker(&self, address: &str, version: &str) -> io::Result<UnixStream> {
        let parts = address
            .split_once('-')
            .and_then(|(group, token)| Some((group.parse::<u16>().ok()?, token)));
        let (group, token) = parts.ok_or(io::ErrorKind::InvalidInput)?;
        let connect = async {
            let mut stream;
            if token == self.config().worker_token() {
                stream = UnixStream::connect(self.worker_socket()).await?;
            } else {
                stream = Connection::open(
                    self.config(),
                    ".route",
                    &[&b"G"[..], &group.to_be_bytes()].concat(),
                )
                .await?
                .0
                .stream;
                stream.write_all(SWITCH).await?;
            }
            expect_ready(&mut stream).await?;
            stream.write_all(hello(token, version).as_bytes()).await?;
            expect_ready(&mut stream).await.map(|()| stream)
        };
        timeout(HANDSHAKE_TIMEOUT, connect).await?
    }

    /// The other side of [`Self::connect_worker`].
    pub async fn admit_to_worker(&self, stream: &mut UnixStream, version: &str) -> io::Result<()> {
        check_user(stream)?;
        stream.write_u8(READY).await?;
        let mut received = [0; HELLO_BYTES];
        timeout(HANDSHAKE_TIMEOUT, stream.read_exact(&mut received)).await??;
        let is_valid = received.ct_eq(hello(&self.config().worker_token(), version).as_bytes());
        if is_valid.into() {
            stream.write_u8(READY).await
        } else {
            Err(io::ErrorKind::PermissionDenied.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_worker_admits_only_its_token_and_version() {
        let storage = Storage::new(Config {
            socket: "unused".into(),
            secret: "secret".into(),
            is_replica_set: false,
        })
        .unwrap();
        let token = storage.config().worker_token();
        for (token, version, is_admitted) in [
            (&*token, "1", true),
            (&token, "2", false),
            ("secret", "1", false),
        ] {
            let (mut near, mut far) = UnixStream::pair().unwrap();
            near.write_all(hello(token, version).as_bytes())
                .await
                .unwrap();
            assert_eq!(
                storage.admit_to_worker(&mut far, "1").await.is_ok(),
                is_admitted
            );
        }
    }
}
