//! One connection to a leader, with TLS and the login. Dropping it closes the socket, so no reply
//! outlives its request.

use std::collections::HashMap;
use std::sync::Arc;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, RedisConnectionInfo, Value, cmd};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use crate::error::{bad_reply, disconnected, translate};
use crate::nodes::Address;
use crate::{Error, Result};

/// How `rediss://` connections are secured.
#[derive(Clone, Debug, Default)]
pub enum Tls {
    /// Trusts the system's certificate authorities.
    #[default]
    SystemRoots,
    /// Trusts only the certificates in this PEM text.
    CaPem(Vec<u8>),
    /// Uses this configuration, such as one with a client certificate.
    Config(Arc<ClientConfig>),
}

impl Tls {
    pub(crate) fn connector(self) -> Result<TlsConnector> {
        let certificates = match self {
            Tls::Config(config) => return Ok(config.into()),
            Tls::SystemRoots => rustls_native_certs::load_native_certs().certs,
            Tls::CaPem(pem) => CertificateDer::pem_slice_iter(&pem)
                .collect::<std::result::Result<_, _>>()
                .map_err(|cause| {
                    Error::new(
                        "INVALID",
                        format!("the CA certificates are not PEM: {cause}"),
                    )
                })?,
        };
        let mut roots = RootCertStore::empty();
        if roots.add_parsable_certificates(certificates).0 == 0 {
            return Err(Error::new("INVALID", "found no CA certificate to trust"));
        }
        #[allow(
            deprecated,
            reason = "ring lacks post-quantum key exchange, but builds quickly; `Tls::Config` \
                takes any provider"
        )]
        let builder =
            ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
        let builder = builder
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions");
        Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()).into())
    }
}

pub(crate) struct Connection {
    requests: MultiplexedConnection,
    /// Owns the socket, and ends when the server closes it.
    driver: JoinHandle<()>,
}

impl Connection {
    /// Fails with `READONLY` unless the node is a leader.
    pub(crate) async fn open(
        (host, port): &Address,
        tls: Option<&TlsConnector>,
        login: &RedisConnectionInfo,
    ) -> Result<Connection> {
        let socket = TcpStream::connect((host.as_str(), *port))
            .await
            .map_err(|cause| disconnected(format!("{host}:{port}: {cause}")))?;
        socket.set_nodelay(true).map_err(disconnected)?;
        let mut connection = match tls {
            None => Connection::start(socket).await?,
            Some(tls) => {
                let name = ServerName::try_from(host.clone())
                    .map_err(|cause| Error::new("INVALID", format!("{host}: {cause}")))?;
                Connection::start(tls.connect(name, socket).await.map_err(disconnected)?).await?
            }
        };
        let auth = login
            .password()
            .map(|password| ("AUTH", login.username().unwrap_or("default"), password));
        let hello = connection.send(cmd("HELLO").arg(2).arg(auth)).await?;
        let hello: HashMap<String, Value> = redis::from_redis_value(hello).map_err(bad_reply)?;
        // A follower may be configured to serve stale reads. Unlike ROLE, HELLO needs no
        // permission.
        if !matches!(hello.get("role"), Some(Value::BulkString(role)) if role == b"master") {
            return Err(Error::new("READONLY", "the node is not the leader"));
        }
        if login.db() != 0 {
            connection.send(cmd("SELECT").arg(login.db())).await?;
        }
        Ok(connection)
    }

    /// The `redis` crate's own login would hide the server's error codes.
    async fn start(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Connection> {
        let anonymous = RedisConnectionInfo::default().set_skip_set_lib_name();
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let (requests, driver) = MultiplexedConnection::new_with_config(&anonymous, stream, config)
            .await
            .map_err(translate)?;
        Ok(Connection {
            requests,
            driver: tokio::spawn(driver),
        })
    }

    pub(crate) async fn send(&mut self, command: &Cmd) -> Result<Value> {
        command
            .query_async(&mut self.requests)
            .await
            .map_err(translate)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.driver.is_finished()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}
