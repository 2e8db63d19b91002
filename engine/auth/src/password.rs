//! Password hashes.
//!
//! The default is unsalted SHA-256, for compatibility with Redis ACL files and tools; a stolen hash
//! is cheap to attack. With `acl-password-hash argon2id`, new passwords are salted and take about
//! 20 MB and 20 ms to verify. Both kinds can coexist.
//! A rule can also give a SCRAM verifier, for SQL clients. Logins with either slow kind run outside
//! the event loop; see [`super::Verifier`].

use super::scram::Scram;
use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use std::fmt;

/// A password hash. The ordering is only for lookup: SHA-256 hashes sort first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Password {
    /// Unsalted SHA-256.
    Sha256([u8; 32]),
    /// Salted, and slow to compute.
    Argon2id(Argon2Hash),
    /// A SCRAM verifier, which is also salted and slow to compute.
    Scram(Scram),
}

/// An Argon2id hash, with its salt and costs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Argon2Hash {
    memory_kib: u32,
    passes: u32,
    lanes: u32,
    salt: Vec<u8>,
    hash: Vec<u8>,
}

/// Cost limits for hashes in rules, so that an ACL file cannot exhaust the server's memory.
const MEMORY_KIB_MAX: u32 = 256 * 1024;
const PASSES_MAX: u32 = 16;
const LANES_MAX: u32 = 16;
const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;

impl Password {
    /// The greatest SHA-256 hash. All slow hashes sort after it.
    pub(super) const SHA256_MAX: Password = Password::Sha256([u8::MAX; 32]);

    /// Hashes a password with SHA-256.
    pub fn sha256(plaintext: &[u8]) -> Password {
        Password::Sha256(
            digest(&SHA256, plaintext)
                .as_ref()
                .try_into()
                .expect("SHA-256 has 32 bytes"),
        )
    }

    /// Hashes a password with Argon2id and a random salt. Takes about 20 ms.
    pub fn argon2id(plaintext: &[u8]) -> Password {
        let mut salt = vec![0; SALT_BYTES];
        SystemRandom::new()
            .fill(&mut salt)
            .expect("the system RNG is available");
        let mut slow = Argon2Hash {
            memory_kib: 19 * 1024,
            passes: 2,
            lanes: 1,
            salt,
            hash: vec![0; HASH_BYTES],
        };
        slow.hash = slow.compute(plaintext);
        Password::Argon2id(slow)
    }

    /// Parses the text after `#` in a rule: 64 lowercase hexadecimal digits,
    /// `$argon2id$v=19$m=…,t=…,p=…$salt$hash`, or
    /// `SCRAM-SHA-256$iterations:salt$stored key:server key`.
    pub fn parse(text: &[u8]) -> Option<Password> {
        if text.contains(&b'$') {
            let text = std::str::from_utf8(text).ok()?;
            return Argon2Hash::parse(text)
                .map(Password::Argon2id)
                .or_else(|| Scram::parse(text).map(Password::Scram));
        }
        let digit = |byte: u8| match byte {
            b'0'..=b'9' => Some(byte - b'0'),
            b'a'..=b'f' => Some(byte - b'a' + 10),
            _ => None,
        };
        let mut hash = [0; 32];
        if text.len() != 2 * hash.len() {
            return None;
        }
        for (byte, &[high, low]) in hash.iter_mut().zip(text.as_chunks().0) {
            *byte = digit(high)? << 4 | digit(low)?;
        }
        Some(Password::Sha256(hash))
    }

    /// The text after `#` in a rule.
    pub fn text(&self) -> String {
        match self {
            Password::Sha256(hash) => hash.iter().map(|byte| format!("{byte:02x}")).collect(),
            Password::Scram(verifier) => verifier.to_string(),
            Password::Argon2id(Argon2Hash {
                memory_kib,
                passes,
                lanes,
                salt,
                hash,
            }) => {
                let salt = STANDARD_NO_PAD.encode(salt);
                let hash = STANDARD_NO_PAD.encode(hash);
                format!("$argon2id$v=19$m={memory_kib},t={passes},p={lanes}${salt}${hash}")
            }
        }
    }

    /// Whether this is a SCRAM verifier.
    pub fn is_scram(&self) -> bool {
        matches!(self, Password::Scram(_))
    }

    /// Compares two SHA-256 hashes in constant time.
    pub fn is_same(&self, other: &Password) -> bool {
        match (self, other) {
            (Password::Sha256(one), Password::Sha256(other)) => constant_time_eq(one, other),
            _ => false,
        }
    }

    /// Whether this is a hash of `plaintext`. Slow for Argon2id.
    pub fn is_of(&self, plaintext: &[u8]) -> bool {
        match self {
            Password::Sha256(_) => self.is_same(&Password::sha256(plaintext)),
            Password::Argon2id(slow) => constant_time_eq(&slow.hash, &slow.compute(plaintext)),
            Password::Scram(verifier) => verifier.accepts(plaintext),
        }
    }
}

pub(super) fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && one
            .iter()
            .zip(other)
            .fold(0, |difference, (one, other)| difference | (one ^ other))
            == 0
}

impl Argon2Hash {
    fn compute(&self, plaintext: &[u8]) -> Vec<u8> {
        let params = Params::new(
            self.memory_kib,
            self.passes,
            self.lanes,
            Some(self.hash.len()),
        )
        .expect("parsing validated the costs");
        let mut hash = vec![0; self.hash.len()];
        let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
        argon2
            .hash_password_into(plaintext, &self.salt, &mut hash)
            .expect("parsing validated the lengths");
        hash
    }

    fn parse(text: &str) -> Option<Argon2Hash> {
        let ["", "argon2id", "v=19", costs, salt, hash] = text.split('$').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let [memory, passes, lanes] = costs.split(',').collect::<Vec<_>>()[..] else {
            return None;
        };
        let cost = |text: &str, name: &str, max: u32| {
            text.strip_prefix(name)?
                .parse()
                .ok()
                .filter(|cost| (1..=max).contains(cost))
        };
        let memory_kib = cost(memory, "m=", MEMORY_KIB_MAX)?;
        let passes = cost(passes, "t=", PASSES_MAX)?;
        let lanes = cost(lanes, "p=", LANES_MAX)?;
        let salt = STANDARD_NO_PAD.decode(salt).ok()?;
        let hash = STANDARD_NO_PAD.decode(hash).ok()?;
        let is_sound = (8..=64).contains(&salt.len()) && (16..=64).contains(&hash.len());
        let is_possible = Params::new(memory_kib, passes, lanes, Some(hash.len())).is_ok();
        (is_sound && is_possible).then_some(Argon2Hash {
            memory_kib,
            passes,
            lanes,
            salt,
            hash,
        })
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_hash_formats_round_trip() {
        for kept in [Password::sha256(b"pw"), Password::argon2id(b"pw")] {
            assert!(kept.is_of(b"pw") && !kept.is_of(b"pW") && !kept.is_of(b""));
            assert_eq!(Password::parse(kept.text().as_bytes()), Some(kept.clone()));
            assert_eq!(format!("{kept:?}"), "(hidden)");
        }
        assert_ne!(
            Password::argon2id(b"pw"),
            Password::argon2id(b"pw"),
            "the salt differs"
        );
    }

    #[test]
    fn invalid_hashes_are_rejected() {
        const REST: &str = "c29tZXNhbHQ$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
        let read = |costs: &str| Password::parse(format!("{costs}{REST}").as_bytes());
        assert!(read("$argon2id$v=19$m=64,t=1,p=1$").is_some());
        for wrong in [
            "$argon2i$v=19$m=64,t=1,p=1$",
            "$argon2id$v=16$m=64,t=1,p=1$",
            "$argon2id$v=19$m=9999999,t=1,p=1$",
            "$argon2id$v=19$m=64,t=0,p=1$",
        ] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
        assert_eq!(
            Password::parse(b"$argon2id$v=19$m=64,t=1,p=1$c29tZXNhbHQ$"),
            None,
            "no hash"
        );
    }
}
