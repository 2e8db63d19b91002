//! The start of every peer connection, which sets up its lower [layers](super::layers).
//!
//! Both sides send a plaintext greeting: `CWPEER | version u8 | flags u8 | 32 random bytes`. The
//! flags only let a mismatch be reported by name; nothing is negotiated. TLS follows if it is
//! configured.

use super::layers::{Stack, authentication, checksum, tls, transport};
use super::{Connection, PeerError};
use crate::platform::{Platform, Socket};
use crate::runtime::{random, random_bytes};
use crate::{PeerSecrets, PeerTls};
use futures_util::future::select_ok;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(super) const VERSION: u8 = 1;
const MAGIC: Magic = *b"CWPEER";
const FLAG_TLS: u8 = 1;
const FLAG_SECRET: u8 = 2;
/// The addresses of one host name that are tried.
const ADDRESSES_MAX: usize = 8;

/// The first bytes of a connection.
pub(crate) type Magic = [u8; 6];

pub(crate) async fn read_magic(socket: &mut Box<dyn Socket>) -> Result<Magic, PeerError> {
    let mut magic = Magic::default();
    socket.read_exact(&mut magic).await?;
    Ok(magic)
}

/// Where to connect.
pub(crate) struct Destination<'a> {
    pub(crate) address: &'a str,
    /// The `HOST:PORT` that the certificate must match.
    pub(crate) name: &'a str,
    /// Sent before the greeting.
    pub(crate) preface: &'a [u8],
}

/// How this node and its peers prove who they are. Any thread may use it.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) tls: Option<Arc<dyn PeerTls>>,
    pub(crate) secrets: Option<Arc<dyn PeerSecrets>>,
}

impl Credentials {
    /// Connects, sends `first` and returns the answer. If the peer rejects a secret, this connects
    /// again with the next.
    pub(crate) async fn dial(
        &self,
        platform: &dyn Platform,
        to: Destination<'_>,
        first: impl Fn() -> Vec<u8>,
    ) -> Result<(Connection, Vec<u8>), PeerError> {
        let attempt = async |secret: Option<&[u8]>| {
            let mut connection = self.greet(platform, &to, secret).await?;
            connection.writer.send_parts(&[], first()).await?;
            let answer = connection.reader.receive_bytes().await?;
            Ok((connection, answer))
        };
        let Some(secrets) = &self.secrets else {
            return attempt(None).await;
        };
        for secret in secrets.current() {
            match attempt(Some(&secret)).await {
                Err(PeerError::Authentication) => {}
                outcome => return outcome,
            }
        }
        Err(PeerError::Authentication)
    }

    async fn greet(
        &self,
        platform: &dyn Platform,
        to: &Destination<'_>,
        secret: Option<&[u8]>,
    ) -> Result<Connection, PeerError> {
        let resolved = platform.resolve(to.address).await?;
        if resolved.is_empty() {
            return Err(PeerError::Io("the name has no address".into()));
        }
        let attempts = resolved
            .iter()
            .take(ADDRESSES_MAX)
            .map(|address| platform.connect(address));
        let (mut socket, _) = select_ok(attempts).await?;
        let ours = self.greeting();
        socket.write_all(&[to.preface, &ours].concat()).await?;
        let magic = read_magic(&mut socket).await?;
        let theirs = self.read_greeting(&mut socket, magic).await?;
        let stack = match &self.tls {
            Some(config) => tls::connect(&**config, socket, to.name).await?,
            None => transport::over(socket),
        };
        Ok(Connection::new(match secret {
            Some(secret) => authentication::dialing(stack, secret, &[ours, theirs].concat()),
            None => checksum::over(stack),
        }))
    }

    /// Answers a connection whose `magic` has been read. The peer is authenticated once its first
    /// frame has arrived.
    pub(crate) async fn accept(
        &self,
        mut socket: Box<dyn Socket>,
        magic: Magic,
    ) -> Result<Connection, PeerError> {
        let ours = self.greeting();
        socket.write_all(&ours).await?;
        let theirs = self.read_greeting(&mut socket, magic).await?;
        let stack: Stack = match &self.tls {
            Some(config) => tls::accept(&**config, socket).await?,
            None => transport::over(socket),
        };
        Ok(Connection::new(match &self.secrets {
            Some(secrets) => {
                authentication::accepting(stack, &secrets.current(), &[theirs, ours].concat())
            }
            None => checksum::over(stack),
        }))
    }

    fn flags(&self) -> u8 {
        let tls = self.tls.as_ref().map_or(0, |_| FLAG_TLS);
        let secret = self.secrets.as_ref().map_or(0, |_| FLAG_SECRET);
        tls | secret
    }

    fn greeting(&self) -> Vec<u8> {
        [&MAGIC[..], &[VERSION, self.flags()], &random_bytes(random)].concat()
    }

    /// Reads what follows `magic`, and returns the whole greeting.
    async fn read_greeting(
        &self,
        socket: &mut Box<dyn Socket>,
        magic: Magic,
    ) -> Result<Vec<u8>, PeerError> {
        if magic != MAGIC {
            return Err(PeerError::NotAPeer);
        }
        let mut rest = [0; 34];
        socket.read_exact(&mut rest).await?;
        let [version, flags, ..] = rest;
        match (version, flags ^ self.flags()) {
            (VERSION, 0) => Ok([&magic[..], &rest].concat()),
            (VERSION, FLAG_SECRET) => Err(PeerError::Unconfigured("a peer secret")),
            (VERSION, _) => Err(PeerError::Unconfigured("peer TLS")),
            _ => Err(PeerError::Version(version)),
        }
    }
}
