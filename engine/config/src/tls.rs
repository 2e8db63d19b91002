//! TLS settings. Reloading certificates only affects new connections.

use client::certificate::{load_identity, load_roots};
use client::{TlsConfig, TlsOptions};
use rustls::server::{NoClientAuth, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::CertificateDer;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The `tls-*` settings and the configurations loaded from them.
#[derive(Clone, Debug, Default)]
pub struct TlsSettings {
    /// The TLS port. Cannot be changed at runtime.
    pub port: Option<u16>,
    /// Server certificate chain (PEM).
    pub cert_file: Option<PathBuf>,
    /// Server private key (PEM).
    pub key_file: Option<PathBuf>,
    /// CA certificates for verifying clients and, on outgoing connections, servers.
    pub ca_file: Option<PathBuf>,
    /// The explicit value of `tls-auth-clients`; see [`TlsSettings::clients`].
    pub clients_said: Option<ClientCertificates>,
    /// Whether a certificate's common name authenticates the client as that user.
    pub names_user: bool,
    /// Whether TLS 1.2 is disabled.
    pub only_newest: bool,
    /// Whether `REPLICAOF` uses TLS.
    pub replication: bool,
    /// Whether `MIGRATE` uses TLS.
    pub cluster: bool,
    /// Certificate chain for outgoing connections (PEM); defaults to the server's.
    pub client_cert_file: Option<PathBuf>,
    /// Private key for outgoing connections (PEM).
    pub client_key_file: Option<PathBuf>,
    /// Whether outgoing connections accept a trusted certificate issued for another hostname.
    pub skips_hostname: bool,
    /// Configuration for outgoing connections.
    outgoing: Option<TlsConfig>,
    /// Configuration for incoming connections.
    config: Option<Arc<ServerConfig>>,
    /// Changes on every load, so the gateway can detect that its copy is stale.
    pub reading: u64,
}

/// The number of loads so far.
static LOAD_COUNT: AtomicU64 = AtomicU64::new(0);

/// Whether clients must present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// Not requested.
    No,
    /// Verified if presented.
    Optional,
    /// Required.
    Yes,
}

impl TlsSettings {
    /// The client certificate policy. By default, certificates are required if a CA is configured.
    pub fn clients(&self) -> ClientCertificates {
        let default = if self.ca_file.is_some() {
            ClientCertificates::Yes
        } else {
            ClientCertificates::No
        };
        self.clients_said.unwrap_or(default)
    }

    /// Reloads the certificate files for new connections. On failure, the previous configuration
    /// stays in effect.
    ///
    /// # Errors
    /// Names the file and the cause, without the file's contents.
    pub fn load(&mut self) -> Result<(), String> {
        // Read both first, so that an error replaces neither.
        let config = self.read()?;
        let outgoing = self.read_outgoing()?;
        self.config = config;
        self.outgoing = outgoing;
        self.reading = LOAD_COUNT.fetch_add(1, Relaxed) + 1;
        Ok(())
    }

    fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        if self.only_newest {
            vec![&TLS13]
        } else {
            vec![&TLS13, &TLS12]
        }
    }

    fn read_outgoing(&self) -> Result<Option<TlsConfig>, String> {
        if !self.replication && !self.cluster {
            return Ok(None);
        }
        let (cert, key) = match (self.client_cert_file.clone(), self.client_key_file.clone()) {
            (None, None) => self.cert_file.clone().zip(self.key_file.clone()).unzip(),
            pair @ (Some(_), Some(_)) => pair,
            _ => {
                return Err(
                    "tls-client-cert-file and tls-client-key-file must be set together".into(),
                );
            }
        };
        let options = TlsOptions {
            cacert: self.ca_file.clone(),
            cert,
            key,
            no_verify_hostname: self.skips_hostname,
            ..TlsOptions::default()
        };
        options
            .load(&self.versions())
            .map(Some)
            .map_err(|error| error.to_string())
    }

    /// The configuration for an outgoing link, given its switch (`replication` or `cluster`).
    ///
    /// # Errors
    /// If TLS is enabled but [`TlsSettings::load`] was not called. A link never falls back to
    /// plaintext.
    pub fn outgoing(&self, is_enabled: bool) -> Result<Option<TlsConfig>, &'static str> {
        is_enabled
            .then(|| {
                self.outgoing
                    .clone()
                    .ok_or("ERR the TLS configuration is not loaded")
            })
            .transpose()
    }

    fn read(&self) -> Result<Option<Arc<ServerConfig>>, String> {
        let (Some(cert_file), Some(key_file)) = (&self.cert_file, &self.key_file) else {
            return Ok(None);
        };
        #[allow(deprecated, reason = "aws-lc-rs takes minutes longer to build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&self.versions())
            .map_err(|error| error.to_string())?;
        let verifier = match (self.clients(), &self.ca_file) {
            (ClientCertificates::No, _) => Arc::new(NoClientAuth),
            (_, None) => return Err("tls-auth-clients requires tls-ca-cert-file".into()),
            (clients, Some(ca_file)) => {
                let roots = load_roots(ca_file).map_err(|error| error.to_string())?;
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                let verifier = if clients == ClientCertificates::Optional {
                    verifier.allow_unauthenticated()
                } else {
                    verifier
                };
                verifier
                    .build()
                    .map_err(|error| format!("{}: {error}", ca_file.display()))?
            }
        };
        let identity = load_identity(cert_file, key_file).map_err(|error| error.to_string())?;
        let mut config = builder
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(identity);
        // Stateless tickets allow session resumption without a cache shared between cores.
        config.ticketer =
            rustls::crypto::ring::Ticketer::new().map_err(|error| error.to_string())?;
        Ok(Some(Arc::new(config)))
    }

    /// The configuration for incoming connections; `None` without a certificate.
    pub fn config(&self) -> Option<&Arc<ServerConfig>> {
        self.config.as_ref()
    }

    /// Whether a server certificate is loaded.
    pub fn is_ready(&self) -> bool {
        self.config.is_some()
    }

    /// Whether a client certificate's common name logs the client in.
    pub fn logs_in_by_certificate(&self) -> bool {
        self.names_user
    }
}

/// The common name of a certificate's subject.
pub fn common_name(cert: &CertificateDer<'_>) -> Option<String> {
    let (_, cert) = X509Certificate::from_der(cert).ok()?;
    let name = cert.subject().iter_common_name().next()?.as_str().ok()?;
    Some(name.to_owned())
}
