//! TLS on the way between a socket and its connection: what came is opened before anybody reads it, what leaves is sealed last.
//!
//! Everything behind it is as without. A session belongs to its connection; certificates are read when an operator says so, and whoever is
//! connected keeps what it began with.

use rustls::server::{NoClientAuth, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, ServerConfig, ServerConnection, SupportedProtocolVersion};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use x509_parser::prelude::{FromDer, X509Certificate};

/// How TLS is spoken, as an operator says it.
#[derive(Clone, Debug, Default)]
pub struct TlsSettings {
    /// The port for it, if there is one. Fixed at start.
    pub port: Option<u16>,
    /// This server's certificate, and those between it and its authority, in PEM.
    pub cert_file: Option<PathBuf>,
    /// Its key, in PEM.
    pub key_file: Option<PathBuf>,
    /// Authorities whose certificates clients may show.
    pub ca_file: Option<PathBuf>,
    /// Whether clients must show one, if said; see [`TlsSettings::clients`].
    pub clients_said: Option<ClientCertificates>,
    /// Whether a client is the user whose name its certificate has, without a password.
    pub names_user: bool,
    /// Whether versions before 1.3 are refused.
    pub only_newest: bool,
    /// What was made of it.
    config: Option<Arc<ServerConfig>>,
    /// Different each time the files are read, so that whoever speaks TLS elsewhere can tell whether it has the newest.
    pub(crate) reading: u64,
}

/// Files read so far.
static READINGS: AtomicU64 = AtomicU64::new(0);

/// How every connection begins that speaks TLS, and no request.
const HANDSHAKE: u8 = 0x16;

/// Whether clients show a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// They are not asked.
    No,
    /// They may.
    Optional,
    /// They must.
    Yes,
}

impl TlsSettings {
    /// Whether clients show a certificate: what was said, or as soon as somebody says by whom it would be signed.
    pub fn clients(&self) -> ClientCertificates {
        let default = if self.ca_file.is_some() { ClientCertificates::Yes } else { ClientCertificates::No };
        self.clients_said.unwrap_or(default)
    }

    /// Reads the files again, as far as they are named. New connections are served with what they say; if it cannot be used, nothing changes.
    ///
    /// # Errors
    /// Says which file, and what is wrong with it; never what stands in it.
    pub fn load(&mut self) -> Result<(), String> {
        self.config = self.read()?;
        self.reading = READINGS.fetch_add(1, Relaxed) + 1;
        Ok(())
    }

    fn read(&self) -> Result<Option<Arc<ServerConfig>>, String> {
        let (Some(cert_file), Some(key_file)) = (&self.cert_file, &self.key_file) else {
            return Ok(None);
        };
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let versions: &[&SupportedProtocolVersion] = if self.only_newest { &[&TLS13] } else { &[&TLS13, &TLS12] };
        let builder =
            ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions).map_err(|error| error.to_string())?;
        let verifier = match (self.clients(), &self.ca_file) {
            (ClientCertificates::No, _) => Arc::new(NoClientAuth),
            (_, None) => return Err("clients are to show certificates, and tls-ca-cert-file does not say signed by whom".into()),
            (clients, Some(ca_file)) => {
                let mut roots = RootCertStore::empty();
                for cert in certificates(ca_file)? {
                    roots.add(cert).map_err(|error| format!("{}: {error}", ca_file.display()))?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                let verifier = if clients == ClientCertificates::Optional { verifier.allow_unauthenticated() } else { verifier };
                verifier.build().map_err(|error| format!("{}: {error}", ca_file.display()))?
            }
        };
        let key = PrivateKeyDer::from_pem_file(key_file).map_err(|error| format!("{}: {error}", key_file.display()))?;
        let config = builder.with_client_cert_verifier(verifier).with_single_cert(certificates(cert_file)?, key);
        let mut config = config.map_err(|error| format!("{} and {}: {error}", cert_file.display(), key_file.display()))?;
        // Who comes back need not do all of it again, and no core has to remember anybody.
        config.ticketer = rustls::crypto::ring::Ticketer::new().map_err(|error| error.to_string())?;
        Ok(Some(Arc::new(config)))
    }

    /// What new connections are served with; `None` if there is no certificate.
    pub fn config(&self) -> Option<&Arc<ServerConfig>> {
        self.config.as_ref()
    }

    /// Whether connections can be served.
    pub fn is_ready(&self) -> bool {
        self.config.is_some()
    }

    /// The server's side of a new connection; `None` if there is no certificate. Where it may be plain as well, its first byte tells.
    pub(crate) fn accept(&self, may_be_plain: bool) -> Option<Session> {
        let mut tls = ServerConnection::new(self.config.clone()?).ok()?;
        // What waits to be sent has its bounds outside.
        tls.set_buffer_limit(None);
        Some(Session { tls, names_user: self.names_user, may_be_plain })
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let failed = |error: rustls_pki_types::pem::Error| format!("{}: {error}", path.display());
    let found: Vec<_> = CertificateDer::pem_file_iter(path).map_err(failed)?.collect::<Result<_, _>>().map_err(failed)?;
    if found.is_empty() { Err(format!("{}: there is no certificate in it", path.display())) } else { Ok(found) }
}

/// The common name in a certificate: who it says its owner is.
pub fn common_name(cert: &CertificateDer<'_>) -> Option<String> {
    let (_, cert) = X509Certificate::from_der(cert).ok()?;
    let name = cert.subject().iter_common_name().next()?.as_str().ok()?;
    Some(name.to_owned())
}

/// The server's side of one connection.
pub(crate) struct Session {
    tls: ServerConnection,
    /// It is still to be asked whose certificate the client has.
    names_user: bool,
    /// It has said nothing yet, and may speak no TLS at all.
    may_be_plain: bool,
}

/// What came of received bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opened {
    /// The peer goes on.
    Open,
    /// The peer has said that it sends nothing more.
    Ended,
    /// They are not what they should be: the peer is to be told, and the connection closed.
    Broken,
}

impl Session {
    /// Whether what came shows that the peer speaks no TLS; to be asked before anything is opened.
    pub(crate) fn is_plain(&mut self, received: &[u8]) -> bool {
        std::mem::take(&mut self.may_be_plain) && received.first() != Some(&HANDSHAKE)
    }

    /// Opens what came, and appends what it says to `plain`.
    pub(crate) fn open(&mut self, mut sealed: &[u8], plain: &mut Vec<u8>) -> Opened {
        while !sealed.is_empty() {
            // Reading from memory fails only when too much was not taken out, which is done right below.
            if self.tls.read_tls(&mut sealed).is_err() {
                return Opened::Broken;
            }
            let Ok(state) = self.tls.process_new_packets() else { return Opened::Broken };
            let (from, more) = (plain.len(), state.plaintext_bytes_to_read());
            plain.resize(from + more, 0);
            if self.tls.reader().read_exact(&mut plain[from..]).is_err() {
                return Opened::Broken;
            }
            if state.peer_has_closed() {
                return Opened::Ended;
            }
        }
        Opened::Open
    }

    /// The common name in the client's certificate, once, if that is to say who it is.
    pub(crate) fn take_user_name(&mut self) -> Option<String> {
        if !self.names_user || self.tls.is_handshaking() {
            return None;
        }
        self.names_user = false;
        common_name(self.tls.peer_certificates()?.first()?)
    }

    /// Whether it has something of its own to send.
    pub(crate) fn has_word(&self) -> bool {
        self.tls.wants_write()
    }

    /// Seals `plain` behind whatever it has to say itself, and appends both to `sealed`.
    pub(crate) fn seal(&mut self, plain: &[u8], sealed: &mut Vec<u8>) {
        self.tls.writer().write_all(plain).expect("there is no limit to what it takes");
        self.say(sealed);
    }

    /// Appends the last word, if the peer would understand it.
    pub(crate) fn close(&mut self, sealed: &mut Vec<u8>) {
        if self.may_be_plain {
            return;
        }
        self.tls.send_close_notify();
        self.say(sealed);
    }

    fn say(&mut self, sealed: &mut Vec<u8>) {
        while self.tls.wants_write() {
            let written: io::Result<usize> = self.tls.write_tls(sealed);
            written.expect("memory takes everything");
        }
    }
}
