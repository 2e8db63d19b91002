//! API tokens: named credentials of a user that can be revoked individually.
//!
//! The server generates them from 256 random bits, so an unsalted SHA-256 hash is safe to store and
//! fast to look up.

use super::roles::role_name_error;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use shards::acl::{BadRule, SYNTAX};
use std::fmt;
use zeroize::Zeroizing;

/// The prefix of every token, so that people and secret scanners can recognize one.
const PREFIX: &str = "cwt_";

/// Random bytes in a token.
const SECRET_BYTES: usize = 32;

const BAD_TOKEN: BadRule = BadRule::Invalid(
    "A token must have the form name:hash or name:hash:seconds, where hash \
    is its SHA-256 in 64 lowercase hexadecimal digits",
);

/// The SHA-256 hash of a token.
pub(crate) type TokenHash = [u8; 32];

/// A token's name, hash and expiry time.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The name, unique among the user's tokens.
    pub name: Box<[u8]>,
    /// The expiry time in Unix seconds; `None` for no expiry.
    pub until_s: Option<u64>,
    hash: TokenHash,
}

impl Token {
    /// Generates a token and returns it with its secret, which is not stored.
    ///
    /// # Errors
    /// If the name is invalid.
    pub fn new(name: &[u8], until_s: Option<u64>) -> Result<(Token, Zeroizing<String>), BadRule> {
        check_name(name)?;
        let mut secret = Zeroizing::new([0; SECRET_BYTES]);
        SystemRandom::new()
            .fill(&mut *secret)
            .expect("the system RNG is available");
        let word = Zeroizing::new(format!(
            "{PREFIX}{}",
            *Zeroizing::new(BASE64_URL_SAFE_NO_PAD.encode(secret.as_slice()))
        ));
        Ok((
            Token {
                name: name.into(),
                until_s,
                hash: hash_of(word.as_bytes()),
            },
            word,
        ))
    }

    /// Parses the text after `token=` in a rule.
    pub(super) fn parse(text: &[u8]) -> Result<Token, BadRule> {
        let mut parts = text.split(|byte| *byte == b':');
        let name = parts.next().unwrap_or_default();
        let hash = parts.next().ok_or(BAD_TOKEN)?;
        let until = parts.next();
        check_name(name)?;
        let until_s = until
            .map(|text| {
                std::str::from_utf8(text)
                    .ok()
                    .and_then(|text| text.parse().ok())
                    .ok_or(BAD_TOKEN)
            })
            .transpose()?;
        let Some(super::Password::Sha256(hash)) = super::Password::parse(hash) else {
            return Err(BAD_TOKEN);
        };
        if parts.next().is_some() {
            Err(BAD_TOKEN)
        } else {
            Ok(Token {
                name: name.into(),
                until_s,
                hash,
            })
        }
    }

    /// The ACL rule that defines this token.
    pub(super) fn rule(&self) -> Vec<u8> {
        let hash: String = self.hash.iter().map(|byte| format!("{byte:02x}")).collect();
        let until = self
            .until_s
            .map_or_else(String::new, |until_s| format!(":{until_s}"));
        [
            b"token=",
            &*self.name,
            b":",
            hash.as_bytes(),
            until.as_bytes(),
        ]
        .concat()
    }

    /// Whether the token has this hash and has not expired.
    pub(super) fn is(&self, hash: &TokenHash, now_s: u64) -> bool {
        self.hash == *hash && self.until_s.is_none_or(|until_s| now_s < until_s)
    }

    pub(super) fn hash(&self) -> TokenHash {
        self.hash
    }
}

/// The hash of `word`; `None` if it does not have the form of an API token.
pub fn read(word: &[u8]) -> Option<TokenHash> {
    let length = PREFIX.len() + (SECRET_BYTES * 4).div_ceil(3);
    (word.len() == length && word.starts_with(PREFIX.as_bytes())).then(|| hash_of(word))
}

pub(super) fn hash_of(word: &[u8]) -> TokenHash {
    digest(&SHA256, word)
        .as_ref()
        .try_into()
        .expect("SHA-256 has 32 bytes")
}

fn check_name(name: &[u8]) -> Result<(), BadRule> {
    if role_name_error(name).is_some() || name.contains(&b':') {
        Err(SYNTAX)
    } else {
        Ok(())
    }
}

/// The token that a connection logged in with. The connection ends when it is revoked.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginToken {
    Api(TokenHash),
    /// The whole token, which is verified again when the trusted keys change.
    Jwt(String),
}

impl fmt::Debug for LoginToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (hidden)", String::from_utf8_lossy(&self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_through_its_rule() {
        for until_s in [None, Some(100)] {
            let (token, word) = Token::new(b"ci", until_s).unwrap();
            let hash = read(word.as_bytes()).expect("a generated token is well-formed");
            assert!(
                token.is(&hash, 99)
                    && token.is(&hash, 100) == until_s.is_none()
                    && !token.is(&[0; 32], 0)
            );
            assert_eq!(Token::parse(&token.rule()[6..]), Ok(token.clone()));
            assert!(!format!("{token:?}").contains(&word[4..]));
        }
        assert_ne!(
            Token::new(b"a", None).unwrap().1,
            Token::new(b"a", None).unwrap().1
        );
        assert_eq!((read(b"cwt_short"), read(b"")), (None, None));
    }

    #[test]
    fn invalid_token_rules_are_rejected() {
        let hash = "0".repeat(64);
        for wrong in [
            "",
            "a",
            "a:",
            "a:x",
            &format!(":{hash}"),
            &format!("a:{hash}:"),
            &format!("a:{hash}:x"),
            &format!("a:{hash}:1:2"),
            &format!("a b:{hash}"),
        ] {
            assert!(Token::parse(wrong.as_bytes()).is_err(), "{wrong}");
        }
        assert!(Token::new(b"a:b", None).is_err() && Token::new(b"", None).is_err());
    }
}
