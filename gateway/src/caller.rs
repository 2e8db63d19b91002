//! Identity and credentials of a gateway client.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use wire::put_request;
use zeroize::Zeroizing;

/// The client on whose behalf the gateway sends commands.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Peer address.
    pub origin: SocketAddr,
    /// Selected namespace, by name or number.
    pub namespace: String,
    /// Client credentials.
    pub proof: Proof,
    /// The W3C `traceparent` header, if the request is traced.
    pub trace: Option<String>,
    /// Deadline for the whole request.
    pub until: Instant,
}

/// Client credentials.
#[derive(Clone, PartialEq, Eq)]
pub enum Proof {
    /// No credentials: the default user, if it has no password.
    None,
    /// A password, which the server verifies.
    Password {
        /// Username; empty for the default user.
        user: String,
        /// The password.
        password: Zeroizing<String>,
    },
    /// The user named by a verified client certificate.
    Certificate(Arc<str>),
    /// An API token or JWT, which identifies its user.
    Token(Zeroizing<String>),
}

/// TLS properties of a connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsInfo {
    /// Whether the connection uses TLS.
    pub(crate) is_tls: bool,
    /// The user named by the client certificate, if certificate login is enabled.
    pub(crate) user: Option<Arc<str>>,
}

impl TlsInfo {
    /// Credentials for a request without an `Authorization` header.
    pub(crate) fn proof(&self) -> Proof {
        self.user.clone().map_or(Proof::None, Proof::Certificate)
    }
}

impl Proof {
    /// Parses a Basic or Bearer `Authorization` header.
    pub fn read(header: &str) -> Option<Proof> {
        let (scheme, word) = header.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            let token = word.trim();
            return (!token.is_empty()).then(|| Proof::Token(Zeroizing::new(token.to_owned())));
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let text =
            Zeroizing::new(String::from_utf8(BASE64_STANDARD.decode(word.trim()).ok()?).ok()?);
        let (user, password) = text.split_once(':')?;
        Some(Proof::Password {
            user: user.to_owned(),
            password: Zeroizing::new(password.to_owned()),
        })
    }
}

impl std::fmt::Debug for Proof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Proof::None => f.write_str("anonymous"),
            Proof::Password { user, .. } => f.write_str(user),
            Proof::Certificate(user) => f.write_str(user),
            Proof::Token(_) => f.write_str("bearer token"),
        }
    }
}

impl Caller {
    /// The same client with a new deadline, for the next call of a stream.
    pub fn renewed(&self, timeout: Duration) -> Caller {
        Caller {
            until: Instant::now() + timeout,
            ..self.clone()
        }
    }

    /// Appends the `GATEWAY AS` command that identifies this caller. With an empty `namespace`, it
    /// only asks for the user's name.
    pub(crate) fn put_identity(&self, namespace: &str, out: &mut Vec<u8>) {
        let origin = self.origin.to_string();
        let mut args: Vec<&[u8]> = vec![b"GATEWAY", b"AS", namespace.as_bytes(), origin.as_bytes()];
        match &self.proof {
            Proof::None => {}
            Proof::Password { user, password } => {
                args.extend([
                    if user.is_empty() {
                        b"default"
                    } else {
                        user.as_bytes()
                    },
                    password.as_bytes(),
                ]);
            }
            Proof::Certificate(user) => args.push(user.as_bytes()),
            // An empty username marks a token.
            Proof::Token(token) => args.extend([&b""[..], token.as_bytes()]),
        }
        put_request(out, &args);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_supported_credentials_are_parsed() {
        let read = |header: &str| match Proof::read(header) {
            Some(Proof::Password { user, password }) => format!("{user}/{}", *password),
            Some(Proof::Token(token)) => format!("token {}", *token),
            _ => "none".to_owned(),
        };
        assert_eq!(
            read(&format!("basic {}", BASE64_STANDARD.encode("alice:a:b"))),
            "alice/a:b"
        );
        assert_eq!(
            read(&format!("Basic {}", BASE64_STANDARD.encode(":pw"))),
            "/pw"
        );
        assert_eq!(
            (read("Bearer a.b.c"), read("bearer  x ")),
            ("token a.b.c".to_owned(), "token x".to_owned())
        );
        for wrong in [
            "",
            "Basic",
            "Basic !",
            "Bearer",
            "Bearer ",
            "Digest abc",
            &format!("Basic {}", BASE64_STANDARD.encode("alice")),
        ] {
            assert_eq!(read(wrong), "none", "{wrong}");
        }
    }
}
