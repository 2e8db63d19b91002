//! Server URLs: `scheme://[user[:password]@]host[:port][,...][/database][?name=value&...]`. Errors
//! never quote one, since it may hold a password.

use crate::error::{Error, Result};
use crate::stream::Address;
use crate::text_file;
use percent_encoding::percent_decode_str;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The components are decoded, and an empty one counts as absent.
pub(crate) struct Url {
    pub(crate) scheme: String,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// Empty only if a parameter names the host.
    pub(crate) addresses: Vec<Address>,
    pub(crate) database: Option<String>,
    pub(crate) parameters: Vec<(String, String)>,
}

impl Url {
    /// The first of `schemes` is the default.
    pub(crate) fn parse(text: &str, schemes: &[&str], default_port: u16) -> Result<Url> {
        let decode = |text: &str| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
        let optional = |text: &str| {
            if text.is_empty() {
                Some(None)
            } else {
                decode(text).map(Some)
            }
        };
        let parameter = |pair: &str| {
            pair.split_once('=')
                .and_then(|(name, value)| decode(name).zip(decode(value)))
        };
        let address = |text: &str| {
            let has_port = text.contains(':') && !text.ends_with(']');
            let Address { host, port } = if has_port {
                Address::parse(text)
            } else {
                Address::parse(&format!("{text}:{default_port}"))
            }?;
            Some(Address {
                host: decode(&host)?,
                port,
            })
        };
        let parse = || {
            let (scheme, rest) = text.split_once("://").unwrap_or((schemes[0], text));
            let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
            let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
            let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
            let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
            if hosts.is_empty() && !query.contains("host") {
                return None;
            }
            Some(Url {
                scheme: schemes.contains(&scheme).then(|| scheme.to_owned())?,
                user: optional(user)?,
                password: optional(password)?,
                addresses: hosts
                    .split_terminator(',')
                    .map(address)
                    .collect::<Option<_>>()?,
                database: optional(database)?,
                parameters: query
                    .split_terminator('&')
                    .map(parameter)
                    .collect::<Option<_>>()?,
            })
        };
        parse().ok_or_else(|| {
            Error::Usage(format!(
                "invalid URL; expected {}://user:password@host:port/database",
                schemes[0]
            ))
        })
    }

    /// The first line of `file`, or else the URL's password, or else the first of the environment
    /// variables that is set.
    pub(crate) fn password(&self, file: Option<&Path>, variables: &[&str]) -> Result<Password> {
        if let Some(path) = file {
            text_file::read_password(path)?;
            return Ok(Password::File {
                path: path.into(),
                has_worked: Arc::default(),
            });
        }
        let mut values = variables.iter().filter_map(|name| std::env::var(name).ok());
        let from_environment = values.find(|password| !password.is_empty());
        Ok(Password::Fixed(self.password.clone().or(from_environment)))
    }
}

#[derive(Clone)]
pub(crate) enum Password {
    Fixed(Option<String>),
    /// Read for each connection, so that it can be rotated.
    File {
        path: PathBuf,
        has_worked: Arc<AtomicBool>,
    },
}

impl Password {
    pub(crate) fn read(&self) -> Result<Option<String>> {
        match self {
            Password::Fixed(password) => Ok(password.clone()),
            // The file was valid at startup, so a rotation may be replacing it.
            Password::File { path, .. } => text_file::read_password(path)
                .map(Some)
                .map_err(|error| Error::Transient(error.to_string())),
        }
    }

    /// A rotation changes the server and the file at different times. So once a file has worked, a
    /// refused login is retried.
    pub(crate) fn judge_login<T>(&self, login: Result<T>) -> Result<T> {
        let Password::File { has_worked, .. } = self else {
            return login;
        };
        let has_worked = has_worked.fetch_or(login.is_ok(), Ordering::Relaxed);
        match login {
            Err(Error::Fatal(cause)) if has_worked => Err(Error::Transient(cause)),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_component() {
        let url = Url::parse("b://me:p%40:s@[::1]/d%2Fb?x=%26", &["a", "b"], 7).unwrap();
        assert_eq!(
            [url.user, url.password, url.database].map(Option::unwrap),
            ["me", "p@:s", "d/b"]
        );
        assert_eq!(
            (url.addresses[0].to_string(), url.parameters),
            ("[::1]:7".into(), vec![("x".into(), "&".into())])
        );
        assert_eq!(
            Url::parse("host:1", &["a"], 7).unwrap().addresses[0].port,
            1
        );
    }

    #[test]
    fn errors_do_not_reveal_the_password() {
        for text in [
            "c://me:hunter2@h",
            "a://me:hunter2%ff@h",
            "a://me:hunter2",
            "a://:hunter2@",
            "a://h?hunter2",
        ] {
            assert!(
                !Url::parse(text, &["a"], 7)
                    .err()
                    .expect(text)
                    .to_string()
                    .contains("hunter2")
            );
        }
    }
}
