//! Server addresses for import and export: `host:port`, `host`, `[::1]:6379` or
//! `redis[s]://user@host:port`.
//!
//! Such an address holds no password, because command lines are visible to other users.

use super::UpstreamError;
use client::{DEFAULT_PORT, TlsConfig, TlsOptions};
use std::fmt;
use std::path::Path;

/// A server address and optional username.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Hostname or IP address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// Username; `None` for the default user.
    pub user: Option<String>,
}

impl Address {
    /// Like [`Address::parse`], but also accepts `rediss://` and returns the TLS configuration to
    /// connect with.
    pub fn parse_with_tls(
        flag: &str,
        text: &str,
        tls: &TlsOptions,
    ) -> Result<(Address, Option<TlsConfig>), UpstreamError> {
        let after_scheme = text.strip_prefix("rediss://");
        let address = Address::parse(flag, after_scheme.unwrap_or(text))?;
        Ok((
            address,
            tls.resolve(after_scheme.is_some())
                .map_err(|error| UpstreamError::usage(error.to_string()))?,
        ))
    }

    /// Parses a plaintext address given for `flag`. Errors do not quote the input, which may
    /// contain a password.
    pub fn parse(flag: &str, text: &str) -> Result<Address, UpstreamError> {
        let invalid = |what: &str| {
            UpstreamError::usage(format!(
                "{flag}: {what}; expected host:port or redis[s]://user@host:port"
            ))
        };
        if text.starts_with("rediss://") {
            return Err(invalid("TLS is not supported for this address"));
        }
        let rest = text.trim_prefix("redis://");
        let (user, host_port) = match rest.rsplit_once('@') {
            Some((user, _)) if user.contains(':') => {
                return Err(invalid(
                    "this address cannot contain a password; give a source's with \
                     --from-password-file, and any other in COREWHEEL_PASSWORD",
                ));
            }
            Some((user, host_port)) => (
                Some(user.to_owned()).filter(|user| !user.is_empty()),
                host_port,
            ),
            None => (None, rest),
        };
        let host_port = host_port.trim_suffix('/');
        if host_port.contains('/') {
            return Err(invalid(
                "a database cannot be selected, since all are included",
            ));
        }
        let (host, port) = match host_port
            .strip_prefix('[')
            .and_then(|inside| inside.split_once(']'))
        {
            Some((host, "")) => (host, None),
            Some((host, port)) => (
                host,
                Some(
                    port.strip_prefix(':')
                        .ok_or_else(|| invalid("a colon is missing before the port"))?,
                ),
            ),
            None => match host_port.rsplit_once(':') {
                Some((host, _)) if host.contains(':') => {
                    return Err(invalid("an IPv6 address must be in brackets"));
                }
                Some((host, port)) => (host, Some(port)),
                None => (host_port, None),
            },
        };
        if host.is_empty() {
            return Err(invalid("the host is missing"));
        }
        let port = port
            .map_or(Ok(DEFAULT_PORT), str::parse)
            .map_err(|_| invalid("invalid port"))?;
        Ok(Address {
            host: host.to_owned(),
            port,
            user,
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// A password. Deliberately implements neither `Debug` nor `Display`.
pub struct Password(pub Vec<u8>);

impl Password {
    /// Reads the first line of `file`, or of the environment variable if there is no file.
    pub fn find(file: Option<&Path>, variable: &str) -> Result<Option<Password>, UpstreamError> {
        let text = match (file, std::env::var_os(variable)) {
            (Some(path), _) => decoding::read(path).map_err(UpstreamError::step(format_args!(
                "cannot read {}",
                path.display()
            )))?,
            (None, Some(text)) => text.into_encoded_bytes(),
            (None, None) => return Ok(None),
        };
        let Some(line) = client::password_in(&text) else {
            let source = file.map_or(variable.to_owned(), |path| path.display().to_string());
            return Err(UpstreamError::usage(format!(
                "{source}: the password (first line) is empty"
            )));
        };
        Ok(Some(Password(line.to_vec())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_address_forms() {
        for (text, host, port, user) in [
            ("localhost:6380", "localhost", 6380, None),
            ("localhost", "localhost", 6379, None),
            ("[::1]:7000", "::1", 7000, None),
            ("[::1]", "::1", 6379, None),
            ("redis://10.0.0.1:6379", "10.0.0.1", 6379, None),
            (
                "redis://mover@cache.example/",
                "cache.example",
                6379,
                Some("mover"),
            ),
        ] {
            let user = user.map(str::to_owned);
            assert_eq!(
                Address::parse("--to", text).unwrap(),
                Address {
                    host: host.to_owned(),
                    port,
                    user
                },
                "{text}"
            );
        }
    }

    #[test]
    fn errors_do_not_quote_the_input() {
        for text in [
            "redis://me:hunter2@host",
            "me:hunter2@host:1",
            "host:hunter2",
            "rediss://hunter2",
            "::hunter2:",
            "host:1/hunter2",
            ":1",
            "[::1]1",
        ] {
            let error = Address::parse("--to", text).unwrap_err();
            assert!(
                error.usage && error.text.starts_with("--to: ") && !error.text.contains("hunter2"),
                "{error}"
            );
        }
    }
}
