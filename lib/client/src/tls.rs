//! Client-side TLS: the `redis-cli` style flags and server certificate verification.

use crate::certificate::{invalid, load_chain, load_identity};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, SupportedProtocolVersion,
};
use std::path::PathBuf;
use std::sync::Arc;

const TLS: &str = "TLS";

/// TLS flags shared by all tools.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// Use TLS for all connections (a rediss:// URL enables it for that server)
    #[arg(long, help_heading = TLS)]
    pub tls: bool,
    /// Trusted CA certificates (PEM) [default: the system trust store]
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    pub cacert: Option<PathBuf>,
    /// Directory of trusted CA certificates (PEM)
    #[arg(long, value_name = "DIR", help_heading = TLS)]
    pub cacertdir: Option<PathBuf>,
    /// Client certificate chain (PEM)
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM) [default: the --cert file]
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = TLS)]
    pub key: Option<PathBuf>,
    /// Server name to send and to expect in the certificate [default: the host]
    #[arg(long, value_name = "NAME", help_heading = TLS)]
    pub sni: Option<String>,
    /// Accept a trusted certificate that was issued for another hostname
    #[arg(long, help_heading = TLS)]
    pub no_verify_hostname: bool,
    /// Do not verify the server certificate; anyone on the network path can impersonate the server
    #[arg(long, help_heading = TLS)]
    pub insecure: bool,
}

/// An invalid TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A certificate or key file is unreadable or unsupported.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause. Never includes the file's contents.
        reason: String,
    },
    /// No CA was given and the system has none.
    #[error("the system trust store is empty; specify a CA with --cacert or tls-ca-cert-file")]
    NoRoots,
    /// TLS flags were given for a plaintext connection.
    #[error("TLS options require --tls or a rediss:// URL")]
    NotEnabled,
    /// The TLS library rejected the configuration.
    #[error(transparent)]
    Library(#[from] Error),
}

impl TlsOptions {
    /// Loads the configuration if `--tls` or a `rediss://` URL asks for TLS.
    ///
    /// Other TLS flags alone are an error: the user expects encryption and would send a password in
    /// the clear.
    pub fn resolve(&self, has_tls_url: bool) -> Result<Option<TlsConfig>, TlsError> {
        if self.tls || has_tls_url {
            self.load(rustls::DEFAULT_VERSIONS).map(Some)
        } else if *self == TlsOptions::default() {
            Ok(None)
        } else {
            Err(TlsError::NotEnabled)
        }
    }

    /// Reads the certificate files and builds a configuration for these protocol versions.
    pub fn load(
        &self,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<TlsConfig, TlsError> {
        #[allow(deprecated, reason = "aws-lc-rs takes minutes longer to build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = Arc::new(self.verifier(provider.signature_verification_algorithms)?);
        let builder =
            ClientConfig::builder_with_provider(provider).with_protocol_versions(versions)?;
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let config = match &self.cert {
            Some(cert) => builder
                .with_client_cert_resolver(load_identity(cert, self.key.as_ref().unwrap_or(cert))?),
            None => builder.with_no_client_auth(),
        };
        Ok(TlsConfig {
            config: Arc::new(config),
            server_name: self.sni.clone(),
        })
    }

    fn verifier(&self, algorithms: WebPkiSupportedAlgorithms) -> Result<Verifier, TlsError> {
        let pinned = self
            .cacert
            .as_deref()
            .map(load_chain)
            .transpose()?
            .unwrap_or_default();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(pinned.iter().cloned());
        if let Some(dir) = &self.cacertdir {
            roots.add_parsable_certificates(
                rustls_native_certs::load_certs_from_paths(None, Some(dir)).certs,
            );
        }
        if roots.is_empty() && !self.insecure {
            if let Some(path) = self.cacert.as_ref().or(self.cacertdir.as_ref()) {
                return Err(invalid(path, "no usable CA certificate found"));
            }
            if roots
                .add_parsable_certificates(rustls_native_certs::load_native_certs().certs)
                .0
                == 0
            {
                return Err(TlsError::NoRoots);
            }
        }
        Ok(Verifier {
            roots,
            pinned,
            algorithms,
            insecure: self.insecure,
            verify_hostname: !self.no_verify_hostname,
        })
    }
}

/// A loaded TLS configuration. Cheap to clone. Two are equal only if they come from the same load.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    config: Arc<ClientConfig>,
    server_name: Option<String>,
}

impl PartialEq for TlsConfig {
    fn eq(&self, other: &TlsConfig) -> bool {
        Arc::ptr_eq(&self.config, &other.config) && self.server_name == other.server_name
    }
}

impl TlsConfig {
    /// Expects `name` in the server's certificate instead of the host that is dialed, unless
    /// `--sni` was given.
    pub fn or_server_name(mut self, name: &str) -> TlsConfig {
        self.server_name.get_or_insert_with(|| name.to_owned());
        self
    }

    /// The configuration and the server name for a connection to `host`.
    pub fn for_host(
        &self,
        host: &str,
    ) -> std::io::Result<(Arc<ClientConfig>, ServerName<'static>)> {
        let name = self.server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(name)
            .map_err(|_| std::io::Error::other(format!("invalid TLS server name '{name}'")))?;
        Ok((self.config.clone(), name.to_owned()))
    }

    pub(crate) fn session(&self, host: &str) -> Result<ClientConnection, crate::Error> {
        let (config, name) = self.for_host(host)?;
        Ok(ClientConnection::new(config, name)?)
    }
}

/// Standard chain and hostname verification, plus certificate pinning and the two opt-outs.
/// Handshake signatures are always verified.
#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    /// The contents of `--cacert`. A server that presents one of these is identified by it, so only
    /// its validity period is checked. This admits the output of `openssl req -x509`, which is
    /// marked as a CA and usually has no subjectAltName.
    pinned: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
    insecure: bool,
    verify_hostname: bool,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        if self.insecure {
            return Ok(ServerCertVerified::assertion());
        }
        if self
            .pinned
            .iter()
            .any(|pinned| pinned[..] == certificate[..])
        {
            check_validity(certificate, now)?;
        } else {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
            if self.verify_hostname {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn check_validity(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate)
        .map_err(|_| CertificateError::BadEncoding)?;
    let validity = certificate.validity();
    match now.as_secs().cast_signed() {
        now if now < validity.not_before.timestamp() => Err(CertificateError::NotValidYet),
        now if now > validity.not_after.timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}
