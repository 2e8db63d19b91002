//! The certificate files that the settings name, and when their certificates expire.

use crate::settings::Settings;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use x509_parser::prelude::{FromDer, X509Certificate};

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contents {
    Chain,
    Authorities,
    Key,
}

/// A file of certificates or of a private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFile {
    /// The setting that names it.
    pub setting: &'static str,
    pub path: PathBuf,
    contents: Contents,
}

impl TlsFile {
    /// The files of the `tls-*` settings. The server reads them when one of those is set.
    pub fn of_clients(settings: &Settings) -> Vec<TlsFile> {
        let tls = &settings.tls;
        let files = [
            ("tls-cert-file", &tls.cert_file, Contents::Chain),
            ("tls-key-file", &tls.key_file, Contents::Key),
            ("tls-ca-cert-file", &tls.ca_file, Contents::Authorities),
            (
                "tls-client-cert-file",
                &tls.client_cert_file,
                Contents::Chain,
            ),
            ("tls-client-key-file", &tls.client_key_file, Contents::Key),
        ];
        files
            .into_iter()
            .filter_map(|(setting, path, contents)| {
                Some(TlsFile {
                    setting,
                    path: path.clone()?,
                    contents,
                })
            })
            .collect()
    }

    /// The certificate files of a replica set member. Each new connection to a peer checks them for
    /// changes.
    pub fn of_peers(settings: &Settings) -> Vec<TlsFile> {
        let files = [
            (
                "peer-tls-cert-file",
                &settings.peers.tls_cert_file,
                Contents::Chain,
            ),
            (
                "peer-tls-ca-cert-file",
                &settings.peers.tls_ca_cert_file,
                Contents::Authorities,
            ),
        ];
        let file = |(setting, path, contents): (_, &Option<_>, _)| {
            Some(TlsFile {
                setting,
                path: path.clone()?,
                contents,
            })
        };
        files.into_iter().filter_map(file).collect()
    }

    /// The Unix time in seconds at which the file stops working. `None` for a key, or if no
    /// certificate can be read.
    pub fn expiry_s(&self) -> Option<i64> {
        if self.contents == Contents::Key {
            return None;
        }
        let pem = decoding::read(&self.path).ok()?;
        let expiry_of = |der: CertificateDer<'_>| {
            Some(
                X509Certificate::from_der(&der)
                    .ok()?
                    .1
                    .validity()
                    .not_after
                    .timestamp(),
            )
        };
        let times = CertificateDer::pem_slice_iter(&pem)
            .flatten()
            .filter_map(expiry_of);
        // A chain needs all its certificates. A list of authorities often still has one that was
        // replaced.
        if self.contents == Contents::Chain {
            times.min()
        } else {
            times.max()
        }
    }
}

/// The expiry times of the certificates in use, in Unix seconds, each with the setting that names
/// its file.
#[derive(Default)]
pub struct CertificateExpiries(Mutex<Vec<(&'static str, i64)>>);

impl CertificateExpiries {
    pub fn get(&self) -> Vec<(&'static str, i64)> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub fn set(&self, expiries: Vec<(&'static str, i64)>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = expiries;
    }
}
