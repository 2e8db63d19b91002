//! The engine's TLS settings, checked for a reload on each handshake.

use sql_storage::{Storage, TlsSettings};
use std::error::Error;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{RootCertStore, ServerConfig, ServerConnection};
use x509_certificate::X509Certificate;

#[derive(Clone)]
pub(crate) struct Tls {
    pub(crate) config: Arc<ServerConfig>,
    allows_certificate_login: bool,
}

impl Tls {
    /// The user that the client's verified certificate names.
    pub(crate) fn user_of(&self, connection: &ServerConnection) -> Option<String> {
        let certificate = connection
            .peer_certificates()
            .filter(|_| self.allows_certificate_login)?
            .first()?;
        X509Certificate::from_der(certificate)
            .ok()?
            .subject_common_name()
    }
}

/// The configuration, with the version of the settings that it was built from.
#[derive(Default)]
pub(crate) struct Certificates(Mutex<(String, Option<Tls>)>);

impl Certificates {
    /// `None` if the server has no certificate.
    pub(crate) async fn current(&self, storage: &Storage) -> Option<Tls> {
        let mut cached = self.0.lock().await;
        if let Ok(Some(settings)) = storage.tls_settings(&cached.0).await {
            match load(&settings) {
                Ok(tls) => *cached = (settings.version, tls),
                Err(error) => {
                    tracing::warn!(
                        "the SQL server cannot load the new certificate; keeping the previous one: \
                         {error}"
                    )
                }
            }
        }
        cached.1.clone()
    }
}

fn load(settings: &TlsSettings) -> Result<Option<Tls>, Box<dyn Error>> {
    let setting = |name: &str| settings.values.get(name).map_or("", String::as_str);
    if setting("tls-cert-file").is_empty() || setting("tls-key-file").is_empty() {
        return Ok(None);
    }
    let certificates = |name| read_certificates(setting(name));
    #[expect(
        deprecated,
        reason = "ring lacks post-quantum key exchange, but gives the same cipher suites as the \
            engine"
    )]
    let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
    let verifier = match setting("tls-auth-clients") {
        "no" => WebPkiClientVerifier::no_client_auth(),
        mode => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates("tls-ca-cert-file")?);
            let builder =
                WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
            if mode == "optional" {
                builder.allow_unauthenticated()
            } else {
                builder
            }
            .build()?
        }
    };
    let versions = if setting("tls-protocols").contains("1.2") {
        vec![&TLS13, &TLS12]
    } else {
        vec![&TLS13]
    };
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)?
        .with_client_cert_verifier(verifier);
    let config = builder.with_single_cert(
        certificates("tls-cert-file")?,
        PrivateKeyDer::from_pem_slice(&read_pem(setting("tls-key-file"))?)?,
    )?;
    Ok(Some(Tls {
        config: config.into(),
        allows_certificate_login: setting("tls-auth-clients-user").eq_ignore_ascii_case("cn"),
    }))
}

fn read_certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, Box<dyn Error>> {
    let pem = read_pem(path)?;
    Ok(CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>()?)
}

fn read_pem(path: &str) -> Result<Vec<u8>, String> {
    decoding::read(path.as_ref()).map_err(|error| format!("{path}: {error}"))
}
