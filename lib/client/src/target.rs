//! The connection flags of every tool, compatible with `redis-cli`.
//!
//! `-h` is the host, so a command that has these flags sets `disable_help_flag`.

pub use crate::password_prompt::ask_password;

use crate::{DEFAULT_PORT, Endpoint, TlsConfig, TlsOptions, Url};
use clap::{ArgAction, Args};
use std::path::PathBuf;

const SERVER: &str = "Server";
/// Environment variables that supply a default password.
const PASSWORD_VARIABLES: [&str; 2] = ["COREWHEEL_PASSWORD", "REDISCLI_AUTH"];

/// Advice for a server that asks for a password.
pub const HOW_TO_LOG_IN: &str = "use --password-file, --askpass or COREWHEEL_PASSWORD";

/// Connection flags shared by all tools.
#[derive(Args, Clone)]
pub struct TargetOptions {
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
    #[arg(long, short = 'a', visible_alias = "password")]
    #[arg(value_name = "PASSWORD", help_heading = SERVER)]
    pass: Option<String>,
    /// File whose first line is the password
    #[arg(long, value_name = "FILE", conflicts_with = "pass", help_heading = SERVER)]
    password_file: Option<PathBuf>,
    /// Prompt for the password
    #[arg(long, conflicts_with_all = ["pass", "password_file"], help_heading = SERVER)]
    askpass: bool,
    /// Accepted for compatibility with redis-cli; no warning is printed in any case
    #[arg(long = "no-auth-warning", hide_short_help = true, help_heading = SERVER)]
    _no_auth_warning: bool,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Credentials, TLS configuration and database of a connection. Does not implement `Debug`, because
/// it contains a password.
#[derive(Clone, Default)]
pub struct Login {
    pub user: Option<String>,
    pub password: Option<Vec<u8>>,
    /// No flag gave the password, so it may be meant for another server.
    pub is_password_from_environment: bool,
    pub tls: Option<TlsConfig>,
    pub db: u32,
}

/// Why the flags give no connection. Never contains a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    #[error("{0}")]
    Usage(String),
    /// A file or the terminal could not be read.
    #[error("{0}")]
    Unreadable(String),
    /// The user pressed Ctrl-C at the prompt.
    #[error("interrupted")]
    Interrupted,
}

impl std::fmt::Debug for TargetOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The URL may contain a password too.
        f.debug_struct("TargetOptions").finish_non_exhaustive()
    }
}

impl TargetOptions {
    /// Combines the flags, the URL and the environment. May prompt for a password.
    pub fn resolve(&self) -> Result<(Endpoint, Login), TargetError> {
        self.resolve_with_default_port(DEFAULT_PORT)
    }

    /// Like [`TargetOptions::resolve`], for a protocol with another standard port.
    pub fn resolve_with_default_port(&self, port: u16) -> Result<(Endpoint, Login), TargetError> {
        self.resolve_or(Url {
            port,
            ..Url::default()
        })
    }

    /// Like [`TargetOptions::resolve`], with `defaults` for what the flags leave open. Its password
    /// takes precedence over the environment.
    pub fn resolve_or(&self, defaults: Url) -> Result<(Endpoint, Login), TargetError> {
        let (endpoint, login) = self.combine(defaults)?;
        if login.user.is_some() && login.password.is_none() {
            return Err(TargetError::Usage(format!(
                "a username requires a password: {HOW_TO_LOG_IN}"
            )));
        }
        Ok((endpoint, login))
    }

    /// Removes `--url`, for a tool that parses another scheme.
    pub fn take_url(&mut self) -> Option<String> {
        self.url.take()
    }

    /// Like [`TargetOptions::resolve_or`], for a protocol in which a user may need no password.
    pub fn combine(&self, defaults: Url) -> Result<(Endpoint, Login), TargetError> {
        let url = match &self.url {
            Some(text) => {
                let url: Url = text
                    .parse()
                    .map_err(|error| TargetError::Usage(format!("--url: {error}")))?;
                Url {
                    password: url.password.or(defaults.password),
                    ..url
                }
            }
            None => Url {
                port: self.port.unwrap_or(defaults.port),
                ..defaults
            },
        };
        let endpoint = match &self.socket {
            Some(path) => Endpoint::Unix(path.clone()),
            None => Endpoint::Tcp {
                host: self.host.clone().unwrap_or(url.host),
                port: url.port,
            },
        };
        let given = self.password()?.or(url.password);
        let from_environment = PASSWORD_VARIABLES
            .iter()
            .find_map(std::env::var_os)
            .map(std::ffi::OsString::into_encoded_bytes);
        let login = Login {
            tls: self
                .tls
                .resolve(url.tls)
                .map_err(|error| TargetError::Usage(error.to_string()))?,
            user: self.user.clone().or(url.user),
            is_password_from_environment: given.is_none() && from_environment.is_some(),
            password: given.or(from_environment),
            db: self.db.unwrap_or(url.db),
        };
        Ok((endpoint, login))
    }

    /// Whether `--tls` or the URL asks for TLS.
    pub fn wants_tls(&self) -> bool {
        let has_tls_url = |url: &String| url.starts_with("rediss://");
        self.tls.tls || self.url.as_ref().is_some_and(has_tls_url)
    }

    /// The password that a flag other than `--url` gives.
    fn password(&self) -> Result<Option<Vec<u8>>, TargetError> {
        if self.askpass {
            return ask_password().map(Some);
        }
        let Some(path) = &self.password_file else {
            return Ok(self.pass.clone().map(String::into_bytes));
        };
        let name = path.display();
        let text = decoding::read(path)
            .map_err(|error| TargetError::Unreadable(format!("cannot read {name}: {error}")))?;
        let empty = || TargetError::Usage(format!("{name}: the password (first line) is empty"));
        Ok(Some(crate::password_in(&text).ok_or_else(empty)?.to_vec()))
    }
}
