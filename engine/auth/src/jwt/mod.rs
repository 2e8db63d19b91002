//! Authentication with JSON Web Tokens from a trusted issuer.
//!
//! The issuer's keys are read from a JWK Set file. A token names a local user and grants that
//! user's permissions. The caller supplies the current time.

mod cipher;

use super::VerifiedIdentity;
use jsonwebtoken::jwk::{
    AlgorithmParameters, EllipticCurve, Jwk, JwkSet, KeyOperations, PublicKeyUse,
};
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, Header, Validation, decode,
    decode_header,
};
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::{Map, Value};
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// Maximum size of the key file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Maximum token size. Tokens with many claims have a few thousand bytes.
const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// The allowed clock skew.
const LEEWAY_S: u64 = 60;

/// Minimum HMAC secret length. A shorter secret can be brute-forced from one token.
const SECRET_BYTES_MIN: usize = 32;

/// The RSA key sizes that `ring` verifies: 2048 to 8192 bits.
const MODULUS_BYTES: RangeInclusive<usize> = 256..=1024;

const SUPPORTED: &str = "supported algorithms are HS256/384/512, RS256/384/512 and PS256/384/512 \
    (2048 to 8192 bits), ES256, ES384 and EdDSA (Ed25519); ES512 is not supported";

/// The `jwt-*` settings and the keys loaded from them.
#[derive(Clone, Debug)]
pub struct JwtSettings {
    /// The issuer's keys, as a JWK Set.
    pub keys_file: Option<PathBuf>,
    /// The accepted `aud` values.
    pub audiences: Vec<String>,
    /// The accepted `iss` values; empty accepts any issuer.
    pub issuers: Vec<String>,
    /// The claim that names the user.
    pub user_claim: String,
    /// The loaded keys and claim rules.
    trust: Option<Arc<Trust>>,
}

impl Default for JwtSettings {
    fn default() -> JwtSettings {
        JwtSettings {
            keys_file: None,
            audiences: Vec::new(),
            issuers: Vec::new(),
            user_claim: "sub".to_owned(),
            trust: None,
        }
    }
}

impl JwtSettings {
    /// Reloads the key file, if one is configured. On failure, nothing changes.
    ///
    /// # Errors
    /// Describes the problem without quoting the file's contents.
    pub fn load(&mut self) -> Result<(), String> {
        let Some(path) = &self.keys_file else {
            self.trust = None;
            return Ok(());
        };
        if self.audiences.is_empty() {
            return Err(
                "jwt-audience is required; without it, tokens issued for other services would be \
                 accepted"
                    .to_owned(),
            );
        }
        let keys = read(path).map_err(|why| format!("{}: {why}", path.display()))?;
        let mut epoch = [0; 16];
        SystemRandom::new()
            .fill(&mut epoch)
            .expect("the system RNG is available");
        let audiences = self.audiences.clone();
        let issuers = self.issuers.clone();
        let user_claim = self.user_claim.clone();
        self.trust = Some(Arc::new(Trust {
            keys,
            audiences,
            issuers,
            user_claim,
            epoch,
        }));
        Ok(())
    }

    /// The trusted keys; `None` if there are none or `word` is not a JWT.
    pub fn trust(&self, word: &[u8]) -> Option<&Arc<Trust>> {
        self.trust.as_ref().filter(|_| is_jwt(word))
    }

    /// Changes whenever the keys are loaded.
    pub fn epoch(&self) -> Option<[u8; 16]> {
        self.trust.as_ref().map(|trust| trust.epoch)
    }
}

/// Whether `word` has the form of a JSON Web Token.
pub fn is_jwt(word: &[u8]) -> bool {
    word.starts_with(b"eyJ")
        && word.len() <= TOKEN_BYTES_MAX
        && word.iter().filter(|byte| **byte == b'.').count() == 2
}

/// An issuer's keys and the claims that a token must carry.
#[derive(Debug)]
pub struct Trust {
    keys: Vec<Key>,
    audiences: Vec<String>,
    issuers: Vec<String>,
    user_claim: String,
    /// Changes with each load, which invalidates cached verification results.
    pub(super) epoch: [u8; 16],
}

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The only algorithm allowed with this key, if the JWK specifies one.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

fn read(path: &Path) -> Result<Vec<Key>, String> {
    // Allocate once, so that no reallocation leaves a copy of a secret behind.
    let mut text = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX as usize + 1));
    decoding::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text))
        .map_err(|error| error.to_string())?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("the file exceeds {FILE_BYTES_MAX} bytes"));
    }
    // The parser's error message could quote a secret.
    let set: JwkSet = serde_json::from_slice(&text)
        .map_err(|error| format!("line {}: not a valid JWK Set", error.line()))?;
    let keys = set
        .keys
        .iter()
        .filter_map(|jwk| Key::read(jwk).transpose())
        .collect::<Result<Vec<_>, _>>()?;
    if keys.is_empty() {
        Err(format!("no usable signing key; {SUPPORTED}"))
    } else {
        Ok(keys)
    }
}

/// The key material of `jwk`, or `None` if no signature could ever be verified with it.
fn decoding_key(jwk: &Jwk) -> Option<DecodingKey> {
    if matches!(
        &jwk.algorithm,
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P521
    ) {
        return None;
    }
    let key = DecodingKey::from_jwk(jwk).ok()?;
    let DecodingKeyKind::RsaModulusExponent { n, e } = key.kind() else {
        return Some(key);
    };
    // Some issuers publish signed integers, whose leading zero byte `ring` rejects.
    let [n, e] = [n, e].map(|bytes| &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..]);
    MODULUS_BYTES
        .contains(&n.len())
        .then(|| DecodingKey::from_rsa_raw_components(n, e))
}

impl Key {
    /// `None` for keys of other kinds and purposes, which issuers publish too.
    fn read(jwk: &Jwk) -> Result<Option<Key>, String> {
        let common = &jwk.common;
        let is_for_signatures = common
            .public_key_use
            .as_ref()
            .is_none_or(|purpose| *purpose == PublicKeyUse::Signature)
            && common.key_operations.as_ref().is_none_or(|all| {
                all.contains(&KeyOperations::Verify) || all.contains(&KeyOperations::Sign)
            });
        let algorithm = common.key_algorithm.map(Algorithm::try_from);
        if !is_for_signatures {
            return Ok(None);
        }
        let (None | Some(Ok(_)), Some(key)) = (&algorithm, decoding_key(jwk)) else {
            tracing::warn!(
                "ignoring JWT key {:?}; {SUPPORTED}",
                common.key_id.as_deref().unwrap_or_default()
            );
            return Ok(None);
        };
        if key.family() == AlgorithmFamily::Hmac
            && key
                .try_get_as_bytes()
                .is_ok_and(|secret| secret.len() < SECRET_BYTES_MIN)
        {
            return Err(format!(
                "an HMAC secret is shorter than {SECRET_BYTES_MIN} bytes"
            ));
        }
        Ok(Some(Key {
            id: common.key_id.clone(),
            algorithm: algorithm.and_then(Result::ok),
            key,
        }))
    }

    /// Whether this key may have signed the token. A token without `kid` matches any key ID.
    fn fits(&self, header: &Header) -> bool {
        self.key.family().algorithms().contains(&header.alg)
            && self.algorithm.is_none_or(|only| only == header.alg)
            && (header.kid.is_none() || self.id.is_none() || header.kid == self.id)
    }
}

impl Trust {
    /// Verifies a token and returns its user and expiry time. Takes up to 0.1 ms.
    pub(super) fn verify_identity(&self, token: &[u8], now_s: u64) -> Option<VerifiedIdentity> {
        cipher::install();
        let header = decode_header(token).ok()?;
        // No critical header extension is supported.
        if header.crit.is_some() {
            return None;
        }
        let mut validation = Validation::new(header.alg);
        validation.set_audience(&self.audiences);
        validation.required_spec_claims = ["aud".to_owned()].into();
        if !self.issuers.is_empty() {
            validation.set_issuer(&self.issuers);
            validation.required_spec_claims.insert("iss".to_owned());
        }
        // Expiry is checked below, against the caller's clock.
        validation.validate_exp = false;
        let mut fitting = self.keys.iter().filter(|key| key.fits(&header));
        let claims = fitting
            .find_map(|key| decode::<Map<String, Value>>(token, &key.key, &validation).ok())?
            .claims;
        let seconds = |name: &str| match claims.get(name) {
            None => Ok(None),
            Some(value) => value
                .as_f64()
                .filter(|seconds| *seconds >= 0.0)
                .map(|seconds| Some(seconds as u64))
                .ok_or(()),
        };
        let until_s = seconds("exp").ok()??.saturating_add(LEEWAY_S);
        let from_s = seconds("nbf").ok()?.unwrap_or(0).saturating_sub(LEEWAY_S);
        let user = claims
            .get(&self.user_claim)?
            .as_str()
            .filter(|name| !name.is_empty())?;
        (from_s..until_s)
            .contains(&now_s)
            .then(|| VerifiedIdentity {
                user: user.as_bytes().into(),
                until_s: Some(until_s),
            })
    }
}

#[cfg(test)]
mod tests;
