//! Connection flags, compatible with `redis-cli`.

use crate::ToolError;
use clap::{ArgAction, Args};
use client::{Endpoint, TlsConfig, TlsOptions, Url};
use std::path::PathBuf;

const SERVER: &str = "Server";
/// Environment variables that supply a default password.
const PASSWORD_VARIABLES: [&str; 2] = ["COREWHEEL_PASSWORD", "REDISCLI_AUTH"];

/// Connection flags shared by all tools.
#[derive(Args, Clone)]
pub(crate) struct TargetOptions {
    /// Server hostname [default: 127.0.0.1]
    #[arg(long, short = 'h', value_name = "HOST", help_heading = SERVER)]
    host: Option<String>,
    /// Server port [default: 6379]
    #[arg(long, short, value_name = "PORT", help_heading = SERVER)]
    port: Option<u16>,
    /// Unix socket path, instead of host and port
    #[arg(
        long,
        short,
        value_name = "PATH",
        conflicts_with_all = ["host", "port", "url"],
        help_heading = SERVER
    )]
    socket: Option<PathBuf>,
    /// Server URL: redis://user:password@host:port/db, or rediss:// for TLS
    #[arg(
        long,
        short,
        value_name = "URL",
        conflicts_with_all = ["host", "port"],
        help_heading = SERVER
    )]
    url: Option<String>,
    /// Database (namespace) number
    #[arg(long = "db", short = 'n', value_name = "N", help_heading = SERVER)]
    db: Option<u32>,
    /// Username [default: default]
    #[arg(long, value_name = "NAME", help_heading = SERVER)]
    user: Option<String>,
    /// Password; visible in the process list, so prefer --password-file, --askpass or
    /// COREWHEEL_PASSWORD
    #[arg(long, short = 'a', value_name = "PASSWORD", help_heading = SERVER)]
    pass: Option<String>,
    /// File whose first line is the password
    #[arg(long, value_name = "FILE", conflicts_with = "pass", help_heading = SERVER)]
    password_file: Option<PathBuf>,
    /// Prompt for the password
    #[arg(long, conflicts_with_all = ["pass", "password_file"], help_heading = SERVER)]
    askpass: bool,
    /// Accepted for compatibility with redis-cli; no warning is printed in any case
    #[arg(long = "no-auth-warning", help_heading = SERVER)]
    _no_auth_warning: bool,
    #[command(flatten)]
    tls: TlsOptions,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Credentials, TLS configuration and database of a connection. Does not implement `Debug`, because
/// it contains a password.
#[derive(Clone, Default)]
pub(crate) struct Login {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Vec<u8>>,
    pub(crate) tls: Option<TlsConfig>,
    pub(crate) db: u32,
}

impl TargetOptions {
    /// Combines the flags, the URL and the environment. May prompt for a password.
    pub(crate) fn resolve(&self) -> Result<(Endpoint, Login), ToolError> {
        let url = self.url.as_deref().map(str::parse::<Url>).transpose();
        let url = url
            .map_err(|error| ToolError::Usage(format!("--url: {error}")))?
            .unwrap_or_default();
        let endpoint = match &self.socket {
            Some(path) => Endpoint::Unix(path.clone()),
            None => Endpoint::Tcp {
                host: self.host.clone().unwrap_or(url.host),
                port: self.port.unwrap_or(url.port),
            },
        };
        let from_environment = || {
            PASSWORD_VARIABLES
                .iter()
                .find_map(std::env::var_os)
                .map(std::ffi::OsString::into_encoded_bytes)
        };
        let login = Login {
            tls: self
                .tls
                .resolve(url.tls)
                .map_err(|error| ToolError::Usage(error.to_string()))?,
            user: self.user.clone().or(url.user),
            password: self.password()?.or(url.password).or_else(from_environment),
            db: self.db.unwrap_or(url.db),
        };
        if login.user.is_some() && login.password.is_none() {
            return Err(ToolError::Usage(
                "a username requires a password: use --password-file, --askpass or \
                 COREWHEEL_PASSWORD"
                    .to_owned(),
            ));
        }
        Ok((endpoint, login))
    }

    fn password(&self) -> Result<Option<Vec<u8>>, ToolError> {
        if self.askpass {
            return crate::cli::ask_password().map(Some);
        }
        let Some(path) = &self.password_file else {
            return Ok(self.pass.clone().map(String::into_bytes));
        };
        let text = client::read_password_file(path).map_err(ToolError::step(format_args!(
            "cannot read {}",
            path.display()
        )))?;
        let empty = || {
            ToolError::Usage(format!(
                "{}: the password (first line) is empty",
                path.display()
            ))
        };
        Ok(Some(client::password_in(&text).ok_or_else(empty)?.to_vec()))
    }
}
