//! API tokens: named credentials of a user that can be revoked individually.
//!
//! The server generates them from 256 random bits, so an unsalted SHA-256 hash is safe to store and fast to look up.

use super::roles::why_no_name;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use shards::acl::{BadRule, SYNTAX};
use std::fmt;
use zeroize::Zeroizing;

/// How every token begins, so that people and scanners for leaked secrets know one.
const BEGINNING: &str = "cwt_";

/// Chance in a token.
const SECRET_BYTES: usize = 32;

const BAD_TOKEN: BadRule =
    "A token must have the form name:hash or name:hash:seconds, where hash is its SHA-256 in 64 lowercase hexadecimal digits";

/// The SHA-256 hash of a token.
pub(crate) type TokenHash = [u8; 32];

/// A token's name, hash and expiry time.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// What it is called among its user's.
    pub name: Box<[u8]>,
    /// Until when it holds, in seconds since 1970; `None` for ever.
    pub until_s: Option<u64>,
    hash: TokenHash,
}

impl Token {
    /// A new one, and the word itself, which is nowhere else.
    ///
    /// # Errors
    /// If it cannot be called that.
    pub fn new(name: &[u8], until_s: Option<u64>) -> Result<(Token, Zeroizing<String>), BadRule> {
        check_name(name)?;
        let mut secret = Zeroizing::new([0; SECRET_BYTES]);
        SystemRandom::new().fill(&mut *secret).expect("the kernel has chance to give");
        let word = Zeroizing::new(format!("{BEGINNING}{}", *Zeroizing::new(BASE64_URL_SAFE_NO_PAD.encode(secret.as_slice()))));
        Ok((Token { name: name.into(), until_s, hash: hash_of(word.as_bytes()) }, word))
    }

    /// What stands behind `token=` in a rule.
    pub(super) fn parse(text: &[u8]) -> Result<Token, BadRule> {
        let mut parts = text.split(|byte| *byte == b':');
        let (name, hash, until) = (parts.next().unwrap_or_default(), parts.next().ok_or(BAD_TOKEN)?, parts.next());
        check_name(name)?;
        let until_s = until.map(|text| std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(BAD_TOKEN)).transpose()?;
        let Some(super::Password::Sha256(hash)) = super::Password::parse(hash) else { return Err(BAD_TOKEN) };
        if parts.next().is_some() { Err(BAD_TOKEN) } else { Ok(Token { name: name.into(), until_s, hash }) }
    }

    /// The rule that makes it.
    pub(super) fn rule(&self) -> Vec<u8> {
        let hash: String = self.hash.iter().map(|byte| format!("{byte:02x}")).collect();
        let until = self.until_s.map_or_else(String::new, |until_s| format!(":{until_s}"));
        [b"token=", &*self.name, b":", hash.as_bytes(), until.as_bytes()].concat()
    }

    /// Whether it is the token of this hash, and still holds.
    pub(super) fn is(&self, hash: &TokenHash, now_s: u64) -> bool {
        self.hash == *hash && self.until_s.is_none_or(|until_s| now_s < until_s)
    }

    pub(super) fn hash(&self) -> TokenHash {
        self.hash
    }
}

/// What would be kept of a word; `None` if it is no token of ours.
pub(crate) fn read(word: &[u8]) -> Option<TokenHash> {
    let length = BEGINNING.len() + (SECRET_BYTES * 4).div_ceil(3);
    (word.len() == length && word.starts_with(BEGINNING.as_bytes())).then(|| hash_of(word))
}

pub(super) fn hash_of(word: &[u8]) -> TokenHash {
    digest(&SHA256, word).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn check_name(name: &[u8]) -> Result<(), BadRule> {
    if why_no_name(name).is_some() || name.contains(&b':') { Err(SYNTAX) } else { Ok(()) }
}

/// The token that a connection logged in with. The connection ends when it is revoked.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LoginToken {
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
    fn a_token_is_read_as_it_is_written() {
        for until_s in [None, Some(100)] {
            let (token, word) = Token::new(b"ci", until_s).unwrap();
            let hash = read(word.as_bytes()).expect("it is one");
            assert!(token.is(&hash, 99) && token.is(&hash, 100) == until_s.is_none() && !token.is(&[0; 32], 0));
            assert_eq!(Token::parse(&token.rule()[6..]), Ok(token.clone()));
            assert!(!format!("{token:?}").contains(&word[4..]));
        }
        assert_ne!(Token::new(b"a", None).unwrap().1, Token::new(b"a", None).unwrap().1);
        assert_eq!((read(b"cwt_short"), read(b"")), (None, None));
    }

    #[test]
    fn what_is_no_token_is_refused() {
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
