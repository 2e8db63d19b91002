//! The gateway uses the server's TLS configuration and checks for a newer one on each connection.

use crate::answer;
use crate::pool::{Pool, PoolError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;
use wire::Value;

/// Timeout for that check, after which the cached configuration is used.
const ASK_WITHIN: Duration = Duration::from_secs(1);

/// ALPN protocols.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// TLS configuration for incoming connections.
#[derive(Clone)]
pub struct Tls {
    /// Certificates, protocol versions and client authentication.
    pub config: Arc<ServerConfig>,
    /// Maps a client certificate to a username, if certificate login is enabled.
    pub user_of: Option<fn(&CertificateDer<'_>) -> Option<String>>,
}

/// Builds a TLS configuration from server settings. Returns `None` if no certificate is configured.
pub type Certify = fn(&[(String, String)]) -> Result<Option<Tls>, String>;

/// Cache of the server's TLS configuration.
pub(crate) struct Certificates {
    pool: Pool,
    certify: Certify,
    known: Mutex<Known>,
}

/// The cached configuration and its version.
#[derive(Default)]
struct Known {
    reading: String,
    tls: Option<Tls>,
}

impl Certificates {
    pub(crate) fn new(pool: Pool, certify: Certify) -> Certificates {
        Certificates {
            pool,
            certify,
            known: Mutex::default(),
        }
    }

    /// Returns the configuration for a new connection.
    pub(crate) async fn newest(&self) -> Option<Tls> {
        let mut known = self.known.lock().await;
        let asked = timeout(
            ASK_WITHIN,
            self.pool
                .ask_as_gateway(&["GATEWAY", "TLS", &known.reading]),
        )
        .await;
        match asked.map_or(Err(PoolError::Late), |reply| reply.and_then(read)) {
            Ok(None) => {}
            Ok(Some((reading, settings))) => match (self.certify)(&settings) {
                Ok(tls) => {
                    *known = Known {
                        reading,
                        tls: tls.map(with_protocols),
                    }
                }
                // The files may be in the middle of a rotation. The next connection retries.
                Err(why) => {
                    tracing::warn!(
                        "gateway cannot load the new certificate; keeping the previous one: {why}"
                    )
                }
            },
            Err(error) => tracing::debug!(%error, "cannot check for a new certificate"),
        }
        known.tls.clone()
    }
}

/// A configuration version and its settings.
type Reading = (String, Vec<(String, String)>);

/// Returns `None` if the cached version is current.
fn read(reply: Value) -> Result<Option<Reading>, PoolError> {
    if matches!(reply, Value::NullBulk | Value::NullArray | Value::Null) {
        return Ok(None);
    }
    let mut parts = answer::parts(reply)?;
    if parts.is_empty() {
        return Err(PoolError::Odd);
    }
    let reading = answer::text(parts.remove(0))?;
    let settings = answer::pairs(Value::Array(parts))?
        .into_iter()
        .map(|(name, value)| Ok((name, answer::text(value)?)));
    Ok(Some((reading, settings.collect::<Result<_, PoolError>>()?)))
}

fn with_protocols(tls: Tls) -> Tls {
    let mut config = ServerConfig::clone(&tls.config);
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Tls {
        config: Arc::new(config),
        ..tls
    }
}
