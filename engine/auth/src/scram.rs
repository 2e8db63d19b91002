//! SCRAM-SHA-256 verifiers (RFC 7677), in PostgreSQL's text format. The SQL process runs the
//! exchange.

use super::password::constant_time_eq;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};
use ring::{hmac, pbkdf2};
use std::fmt;
use std::num::NonZeroU32;

const ITERATIONS_MAX: u32 = 100_000;

/// The SQL process logs in with this and the client key that an exchange has revealed, so that
/// lockouts and auditing apply.
const CLIENT_KEY_PREFIX: &[u8] = b"scram-client-key:";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scram {
    iterations: NonZeroU32,
    salt: Vec<u8>,
    stored_key: [u8; 32],
    server_key: [u8; 32],
}

impl Scram {
    pub(super) fn parse(text: &str) -> Option<Scram> {
        let ["SCRAM-SHA-256", iterations, salt, stored_key, server_key] =
            text.split(['$', ':']).collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let key = |text| STANDARD.decode(text).ok()?.try_into().ok();
        Some(Scram {
            iterations: iterations
                .parse()
                .ok()
                .filter(|count: &NonZeroU32| count.get() <= ITERATIONS_MAX)?,
            salt: STANDARD
                .decode(salt)
                .ok()
                .filter(|salt| (8..=64).contains(&salt.len()))?,
            stored_key: key(stored_key)?,
            server_key: key(server_key)?,
        })
    }

    /// Whether `plaintext` is the password or its client key.
    pub(super) fn accepts(&self, plaintext: &[u8]) -> bool {
        let client_key = plaintext
            .strip_prefix(CLIENT_KEY_PREFIX)
            .and_then(|key| STANDARD.decode(key).ok())
            .unwrap_or_else(|| {
                let mut salted = [0; 32];
                pbkdf2::derive(
                    pbkdf2::PBKDF2_HMAC_SHA256,
                    self.iterations,
                    &self.salt,
                    plaintext,
                    &mut salted,
                );
                hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), b"Client Key")
                    .as_ref()
                    .to_vec()
            });
        constant_time_eq(digest(&SHA256, &client_key).as_ref(), &self.stored_key)
    }
}

impl fmt::Display for Scram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [salt, stored_key, server_key] = [&self.salt[..], &self.stored_key, &self.server_key]
            .map(|bytes| STANDARD.encode(bytes));
        write!(
            f,
            "SCRAM-SHA-256${}:{salt}${stored_key}:{server_key}",
            self.iterations
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::Password;

    /// The salt and password of the example in RFC 7677.
    const VERIFIER: &str = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$\
        WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";

    #[test]
    fn accepts_the_password_and_its_client_key_but_not_the_stored_key() {
        let kept = Password::parse(VERIFIER.as_bytes()).unwrap();
        assert!(kept.is_scram() && kept.text() == VERIFIER);
        assert!(
            kept.is_of(b"pencil")
                && kept.is_of(b"scram-client-key:pg/JI9Z+hkSpLRa5btpe9GVrDHJcSEN0viVTVXaZbos=")
        );
        assert!(
            !kept.is_of(b"pen")
                && !kept.is_of(b"scram-client-key:WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=")
        );
    }

    #[test]
    fn rejects_unsound_verifiers() {
        for (part, replacement) in [
            ("4096", "0"),
            ("4096", "100001"),
            ("W22ZaJ0SNY7soEsUEjb6gQ==", "AA=="),
            ("=:", ":"),
            ("256", "1"),
        ] {
            assert_eq!(
                Password::parse(VERIFIER.replace(part, replacement).as_bytes()),
                None,
                "{replacement}"
            );
        }
    }
}
