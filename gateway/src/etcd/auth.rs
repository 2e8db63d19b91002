//! `Authenticate` and its tokens.
//!
//! A token is the user's name, password and an expiry time, encrypted with AES-256-GCM under a key that the nodes share. The gateway
//! stores nothing. The server checks the password on every call, so changing it or disabling the user revokes the token.

use super::error::{Error, INVALID_TOKEN};
use crate::caller::{Caller, Proof, TlsInfo};
use crate::pool::{Pool, PoolError, TIMEOUT};
use crate::store::pb;
use crate::traces::parent_of;
use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use std::net::SocketAddr;
use std::time::UNIX_EPOCH;
use tokio::time::Instant;
use tonic::Status;
use zeroize::Zeroizing;

const TOKEN_PREFIX: &str = "cwe_";
const TOKEN_LIFETIME_S: u64 = 24 * 3600;

/// The plaintext is padded to a multiple of this, to hide the password's length.
const PADDING_BYTES: usize = 96;

/// Issues tokens and identifies callers.
pub(super) struct Authenticator {
    pool: Pool,
    key: TokenKey,
}

impl Authenticator {
    pub(super) fn new(pool: Pool, secret: &str) -> Authenticator {
        Authenticator { pool, key: TokenKey::derive(secret) }
    }

    /// Identifies the caller by a token from `Authenticate`, an API token, Basic credentials or a client certificate.
    pub(super) fn caller(&self, parts: &Parts) -> Result<Caller, Status> {
        let proof = match metadata(parts, "token")?.or(metadata(parts, "authorization")?).filter(|text| !text.is_empty()) {
            None => parts.extensions.get::<TlsInfo>().map_or(Proof::None, TlsInfo::proof),
            Some(text) => match text.trim_start_matches("Bearer ").strip_prefix(TOKEN_PREFIX) {
                Some(token) => self.key.open(token, now_s()).ok_or_else(|| Status::unauthenticated(INVALID_TOKEN))?,
                None => Proof::read(text).unwrap_or_else(|| Proof::Token(text.to_owned().into())),
            },
        };
        caller_with(parts, proof)
    }

    pub(super) async fn authenticate(&self, parts: &Parts, request: pb::AuthenticateRequest) -> Result<pb::AuthenticateResponse, Error> {
        let (user, password) = (request.name, Zeroizing::new(request.password));
        let caller = caller_with(parts, Proof::Password { user: user.clone(), password: password.clone() })?;
        // A call without commands only logs in.
        match self.pool.ask_all::<&str, [&str; 0]>(&caller, &[]).await {
            Err(error) if error.code() == "WRONGPASS" => {
                Err(Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password").into())
            }
            Err(error) => Err(error.into()),
            Ok(_) => {
                let token =
                    self.key.seal(&user, &password, now_s() + TOKEN_LIFETIME_S).ok_or_else(|| Status::internal("cannot create a token"))?;
                Ok(pb::AuthenticateResponse { header: None, token: format!("{TOKEN_PREFIX}{token}") })
            }
        }
    }
}

fn caller_with(parts: &Parts, proof: Proof) -> Result<Caller, Status> {
    let ConnectInfo(origin) = *parts.extensions.get::<ConnectInfo<SocketAddr>>().ok_or(PoolError::Odd)?;
    let namespace = metadata(parts, "namespace")?.unwrap_or("0").to_owned();
    let trace = metadata(parts, "traceparent").ok().flatten().and_then(parent_of);
    Ok(Caller { origin, namespace, proof, trace, until: Instant::now() + TIMEOUT })
}

fn metadata<'a>(parts: &'a Parts, name: &str) -> Result<Option<&'a str>, Status> {
    parts
        .headers
        .get(name)
        .map(|value| value.to_str().map_err(|_| Status::invalid_argument(format!("{name}: expected ASCII text"))))
        .transpose()
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

struct TokenKey(LessSafeKey);

impl TokenKey {
    fn derive(secret: &str) -> TokenKey {
        let secret = Salt::new(HKDF_SHA256, b"corewheel etcd token").extract(secret.as_bytes());
        TokenKey(LessSafeKey::new(secret.expand(&[], &AES_256_GCM).expect("HKDF can produce one AES key").into()))
    }

    fn seal(&self, user: &str, password: &str, expiry_s: u64) -> Option<String> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).ok()?;
        let mut data = serde_json::to_vec(&(user, password, expiry_s)).ok()?;
        data.resize(data.len().next_multiple_of(PADDING_BYTES), b' ');
        self.0.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut data).ok()?;
        Some(BASE64_URL_SAFE_NO_PAD.encode([&nonce[..], &data].concat()))
    }

    fn open(&self, token: &str, now_s: u64) -> Option<Proof> {
        let mut bytes = Zeroizing::new(BASE64_URL_SAFE_NO_PAD.decode(token).ok()?);
        let (nonce, data) = bytes.split_first_chunk_mut()?;
        let plaintext = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), data).ok()?;
        let (user, password, expiry_s): (String, String, u64) = serde_json::from_slice(plaintext).ok()?;
        (now_s < expiry_s).then_some(Proof::Password { user, password: password.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_opens_only_unchanged_unexpired_and_with_the_same_secret() {
        let token = TokenKey::derive("shared").seal("app", "p\"w", 100).unwrap();
        let key = TokenKey::derive("shared");
        assert_eq!(key.open(&token, 99), Some(Proof::Password { user: "app".into(), password: "p\"w".to_owned().into() }));
        assert_eq!((key.open(&token, 100), TokenKey::derive("other").open(&token, 0)), (None, None));
        for index in 0..token.len() {
            let mut changed = token.clone();
            changed.replace_range(index..=index, if token[index..].starts_with('A') { "B" } else { "A" });
            assert_eq!((key.open(&changed, 0), key.open(&token[..index], 0)), (None, None));
        }
    }
}
