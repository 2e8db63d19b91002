//! Server URLs: `redis[s]://[user[:password]@]host[:port][/db]`.

use percent_encoding::percent_decode_str;
use std::str::FromStr;

/// The standard Redis port.
pub const DEFAULT_PORT: u16 = 6379;

/// A parsed URL. Does not implement `Debug`, because it may contain a password.
pub struct Url {
    /// Whether the scheme is `rediss`.
    pub tls: bool,
    /// Hostname or IP address, without brackets.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// Username.
    pub user: Option<String>,
    /// Password.
    pub password: Option<Vec<u8>>,
    /// Database number.
    pub db: u32,
}

/// An invalid URL. Never quotes the input, which may contain a password.
#[derive(Debug, thiserror::Error)]
#[error("{0}; expected redis://user:password@host:port/db, or rediss:// for TLS")]
pub struct UrlError(&'static str);

impl Default for Url {
    fn default() -> Url {
        Url {
            tls: false,
            host: "127.0.0.1".to_owned(),
            port: DEFAULT_PORT,
            user: None,
            password: None,
            db: 0,
        }
    }
}

impl FromStr for Url {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Url, UrlError> {
        let Some((scheme @ ("redis" | "rediss"), rest)) = text.split_once("://") else {
            return Err(UrlError("unsupported scheme"));
        };
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (address, db) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match address
            .strip_prefix('[')
            .and_then(|inside| inside.split_once(']'))
        {
            Some((host, "")) => (host, None),
            Some((host, port)) => (
                host,
                Some(
                    port.strip_prefix(':')
                        .ok_or(UrlError("missing colon before the port"))?,
                ),
            ),
            None => address
                .rsplit_once(':')
                .map_or((address, None), |(host, port)| (host, Some(port))),
        };
        Ok(Url {
            tls: scheme == "rediss",
            host: if host.is_empty() {
                Url::default().host
            } else {
                host.to_owned()
            },
            port: port
                .map_or(Ok(DEFAULT_PORT), str::parse)
                .map_err(|_| UrlError("invalid port"))?,
            user: decode(user)?
                .map(String::from_utf8)
                .transpose()
                .map_err(|_| UrlError("the username is not valid UTF-8"))?,
            password: decode(password)?,
            db: if db.is_empty() {
                0
            } else {
                db.parse()
                    .map_err(|_| UrlError("invalid database number"))?
            },
        })
    }
}

/// Percent-decodes a component. An empty one counts as absent.
fn decode(text: &str) -> Result<Option<Vec<u8>>, UrlError> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        return Err(UrlError("% must be followed by two hexadecimal digits"));
    }
    Ok((!text.is_empty()).then(|| percent_decode_str(text).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

    #[test]
    fn parses_every_component() {
        for (text, expected) in [
            ("redis://h", (false, "h", 6379, None, None, 0)),
            ("rediss://h:1/7", (true, "h", 1, None, None, 7)),
            (
                "redis://:p%40ss@[::1]:2",
                (false, "::1", 2, None, Some(&b"p@ss"[..]), 0),
            ),
            (
                "redis://me:a:b@/",
                (false, "127.0.0.1", 6379, Some("me"), Some(&b"a:b"[..]), 0),
            ),
        ] {
            let url: Url = text.parse().unwrap();
            assert_eq!(
                (
                    url.tls,
                    &*url.host,
                    url.port,
                    url.user.as_deref(),
                    url.password.as_deref(),
                    url.db
                ),
                expected
            );
        }
    }

    #[test]
    fn errors_do_not_reveal_the_password() {
        for text in [
            "me:hunter2@h",
            "redis://me:hunter2%zz@h",
            "redis://h/hunter2",
            "rediss://h:hunter2",
            "redis://[::1]hunter2",
        ] {
            assert!(
                !text
                    .parse::<Url>()
                    .err()
                    .expect(text)
                    .to_string()
                    .contains("hunter2")
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn any_password_survives_whatever_follows(password: Vec<u8>, rest in r"[\[\]:/%1aé]{0,8}") {
            if let Ok(url) = format!(
                "redis://:{}@{rest}",
                percent_encode(&password, NON_ALPHANUMERIC)
            )
            .parse::<Url>()
            {
                assert_eq!(url.password.unwrap_or_default(), password);
            }
        }
    }
}
