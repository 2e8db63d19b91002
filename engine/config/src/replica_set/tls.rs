//! Mutual TLS between peers. New connections use renewed certificate files without a restart.

use client::certificate::{load_identity, load_roots};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use std::error::Error;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

/// The certificate, key and CA files.
type Files = [PathBuf; 3];
type Configs = (Arc<ServerConfig>, Arc<ClientConfig>);
type Modified = [Option<SystemTime>; 3];

pub(super) struct PeerCertificates {
    files: Files,
    loaded: Mutex<(Modified, Configs)>,
}

impl PeerCertificates {
    pub(super) fn open(files: Files) -> Result<PeerCertificates, Box<dyn Error>> {
        Ok(PeerCertificates {
            loaded: Mutex::new((modified(&files), load(&files)?)),
            files,
        })
    }

    fn current(&self) -> Configs {
        let (known, configs) = &mut *self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let latest = modified(&self.files);
        if std::mem::replace(known, latest) != latest {
            match load(&self.files) {
                Ok(renewed) => *configs = renewed,
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "cannot reload the peer certificates; keeping the previous ones"
                    )
                }
            }
        }
        configs.clone()
    }
}

impl replication::PeerTls for PeerCertificates {
    fn server(&self) -> Arc<ServerConfig> {
        self.current().0
    }

    fn client(&self) -> Arc<ClientConfig> {
        self.current().1
    }
}

fn modified(files: &Files) -> Modified {
    files.each_ref().map(|file| {
        file.metadata()
            .and_then(|metadata| metadata.modified())
            .ok()
    })
}

fn load([cert, key, ca]: &Files) -> Result<Configs, Box<dyn Error>> {
    #[allow(deprecated, reason = "aws-lc-rs takes minutes longer to build")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let identity = load_identity(cert, key)?;
    let roots = Arc::new(load_roots(ca)?);
    let verifier =
        WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()?;
    let server =
        ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&TLS13])?;
    let client = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
    Ok((
        Arc::new(
            server
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(identity.clone()),
        ),
        Arc::new(
            client
                .with_root_certificates(roots)
                .with_client_cert_resolver(identity),
        ),
    ))
}
