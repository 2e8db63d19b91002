//! Certificates: the gateway shows those that the cores show, and asks them for each connection whether there are newer ones.

use crate::answer;
use crate::pool::{Pool, PoolError};
use shards::wire::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;

/// How long a connection waits for the cores to say so; after that it is shown what was last known.
const ASK_WITHIN: Duration = Duration::from_secs(1);

/// What a client may choose to speak inside.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// How connections are served that speak TLS.
#[derive(Clone)]
pub struct Tls {
    /// Certificates, versions, and who must show one.
    pub config: Arc<ServerConfig>,
    /// Whom a client's certificate says it is, if that counts.
    pub user_of: Option<fn(&CertificateDer<'_>) -> Option<String>>,
}

/// Makes that of the server's settings, as the cores do: whoever starts a gateway knows how. `None` if there is no certificate.
pub type Certify = fn(&[(String, String)]) -> Result<Option<Tls>, String>;

/// See the head of this file.
pub(crate) struct Certificates {
    shards: Pool,
    certify: Certify,
    known: Mutex<Known>,
}

/// What was last said, and by which number the cores know it.
#[derive(Default)]
struct Known {
    reading: String,
    tls: Option<Tls>,
}

impl Certificates {
    pub(crate) fn new(shards: Pool, certify: Certify) -> Certificates {
        Certificates { shards, certify, known: Mutex::default() }
    }

    /// For a connection that begins now.
    pub(crate) async fn newest(&self) -> Option<Tls> {
        let mut known = self.known.lock().await;
        let asked = timeout(ASK_WITHIN, self.shards.ask_as_gateway(&["GATEWAY", "TLS", &known.reading])).await;
        match asked.map_or(Err(PoolError::Late), |told| told.and_then(read)) {
            Ok(None) => {}
            Ok(Some((reading, settings))) => match (self.certify)(&settings) {
                Ok(tls) => *known = Known { reading, tls: tls.map(with_protocols) },
                // Next time perhaps: somebody may be replacing the files just now.
                Err(why) => tracing::warn!("the gateway cannot use the new certificate, and shows the one before: {why}"),
            },
            Err(trouble) => tracing::debug!(%trouble, "whether there is a newer certificate is not known"),
        }
        known.tls.clone()
    }
}

/// The number of a reading, and the settings that it was made of.
type Reading = (String, Vec<(String, String)>);

/// `None` if it is the one that is known.
fn read(told: Value) -> Result<Option<Reading>, PoolError> {
    if matches!(told, Value::NullBulk | Value::NullArray | Value::Null) {
        return Ok(None);
    }
    let mut parts = answer::parts(told)?;
    if parts.is_empty() {
        return Err(PoolError::Odd);
    }
    let reading = answer::text(parts.remove(0))?;
    let settings = answer::pairs(Value::Array(parts))?.into_iter().map(|(name, value)| Ok((name, answer::text(value)?)));
    Ok(Some((reading, settings.collect::<Result<_, PoolError>>()?)))
}

fn with_protocols(tls: Tls) -> Tls {
    let mut config = ServerConfig::clone(&tls.config);
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Tls { config: Arc::new(config), ..tls }
}
