//! A client for the HTTP API of one member. Routes are relative to `/v1/cluster`.

use anyhow::{Context, Result, anyhow, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{BodyExt, Limited};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore, crypto};

const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the server's own limit for administration.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct WrongPassword;

impl fmt::Display for WrongPassword {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(
            "it refuses the password in the Secret; the server and the Secret must have the same \
             one",
        )
    }
}

#[derive(Debug)]
pub(crate) struct InvalidCertificate(CertificateError);

impl fmt::Display for InvalidCertificate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "it needs a valid certificate from spec.tlsSecret: {}",
            self.0
        )
    }
}

#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    pub(crate) host: String,
    pub(crate) password: String,
    /// Trusted certificates in PEM. Without them, the connection is plaintext.
    pub(crate) authorities: Option<String>,
}

impl Endpoint {
    pub(crate) async fn get<T: DeserializeOwned>(&self, route: &str) -> Result<T> {
        let path = format!("/v1/cluster{route}");
        Ok(serde_json::from_value(
            timeout(READ_TIMEOUT, self.send("GET", &path, String::new()))
                .await
                .context("no response")??,
        )?)
    }

    pub(crate) async fn post(&self, route: &str, body: Value) -> Result<Value> {
        let path = format!("/v1/cluster{route}");
        timeout(CHANGE_TIMEOUT, self.send("POST", &path, body.to_string()))
            .await
            .context("no response")?
    }

    pub(crate) async fn run(&self, command: &[&str]) -> Result<Value> {
        let body = json!({ "command": command }).to_string();
        timeout(READ_TIMEOUT, self.send("POST", "/v1/commands", body))
            .await
            .context("no response")?
    }

    async fn send(&self, method: &str, path: &str, body: String) -> Result<Value> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", &self.host)
            .header(
                "authorization",
                format!(
                    "Basic {}",
                    BASE64_STANDARD.encode(format!("default:{}", self.password))
                ),
            )
            .header("content-type", "application/json")
            .body(body)?;
        let stream = TcpStream::connect(self.address).await?;
        let Some(authorities) = &self.authorities else {
            return exchange(stream, request).await;
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            CertificateDer::pem_slice_iter(authorities.as_bytes()).flatten(),
        );
        #[allow(deprecated, reason = "kube and the server use ring too")]
        let builder =
            ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
                .with_safe_default_protocol_versions()?;
        let connector = TlsConnector::from(Arc::new(
            builder.with_root_certificates(roots).with_no_client_auth(),
        ));
        let handshake = connector.connect(self.host.clone().try_into()?, stream);
        exchange(handshake.await.map_err(handshake_error)?, request).await
    }
}

fn handshake_error(error: io::Error) -> anyhow::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(cause)) => {
            anyhow!(InvalidCertificate(cause.clone()))
        }
        _ => error.into(),
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<String>,
) -> Result<Value> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The task ends when the sender and the response are dropped.
    tokio::spawn(connection);
    let path = request.uri().to_string();
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX)
        .collect()
        .await
        .map_err(|error| anyhow!(error))?
        .to_bytes();
    let reply = serde_json::from_slice::<Value>(&body);
    if head.status == StatusCode::UNAUTHORIZED {
        bail!(WrongPassword);
    } else if !head.status.is_success() {
        bail!(
            "{path} returned {}: {}",
            head.status,
            reply.unwrap_or_default()["detail"]
                .as_str()
                .unwrap_or_default()
        );
    }
    Ok(reply?)
}
