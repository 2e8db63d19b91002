//! Connection settings from a `postgres://` URL.

use crate::error::{Error, Result};
use crate::stream::Address;
use crate::tls::{TlsFiles, Verify};
use crate::url::Url;
use std::path::Path;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) address: Address,
    pub(super) user: String,
    pub(super) password: Option<String>,
    pub(super) database: String,
    pub(super) tls: Option<Arc<rustls::ClientConfig>>,
}

impl Config {
    pub(crate) fn parse(url: &str, password_file: Option<&Path>) -> Result<Config> {
        let url = Url::parse(url, &["postgres", "postgresql"], 5432)?;
        let mut files = TlsFiles::default();
        let mut mode = None;
        for (name, value) in &url.parameters {
            match name.as_str() {
                "sslmode" => mode = Some(value.as_str()),
                "sslrootcert" => files.cacert = Some(value.into()),
                "sslcert" => files.cert = Some(value.into()),
                "sslkey" => files.key = Some(value.into()),
                _ => {
                    return Err(Error::Usage(
                        "a PostgreSQL URL takes only sslmode, sslrootcert, sslcert and sslkey"
                            .into(),
                    ));
                }
            }
        }
        let verify = match mode {
            None if url.address.is_loopback() && files == TlsFiles::default() => None,
            Some("disable") => None,
            Some("require") if files.cacert.is_none() => Some(Verify::Nothing),
            Some("require" | "verify-ca") if files.cacert.is_some() => Some(Verify::Chain),
            None | Some("verify-full") => Some(Verify::ChainAndName),
            Some(_) => {
                return Err(Error::Usage(
                    "sslmode must be disable, require, verify-full, or verify-ca with sslrootcert"
                        .into(),
                ));
            }
        };
        let password = url.find_password(password_file, &["PGPASSWORD"])?;
        let user = url.user.unwrap_or("postgres".into());
        let tls = verify.map(|verify| files.load(verify)).transpose()?;
        Ok(Config {
            address: url.address,
            database: url.database.unwrap_or(user.clone()),
            user,
            password,
            tls,
        })
    }
}
