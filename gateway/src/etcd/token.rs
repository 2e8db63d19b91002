//! Authentication tokens: the user's name, password and an expiry time, encrypted with AES-256-GCM.
//!
//! The gateway stores no tokens. The server checks the password on every call, so changing it or
//! disabling the user revokes a token. The key comes from the nodes' shared secret or, if there is
//! none, from the current leader.

use crate::answer;
use crate::caller::Proof;
use crate::pool::{Pool, PoolError};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::{Mutex, RwLock};
use tokio::time::{Instant, sleep_until};
use zeroize::Zeroizing;

const LIFETIME_S: u64 = 24 * 3600;

/// The plaintext is padded to a multiple of this, to hide the password's length.
const PADDING_BYTES: usize = 96;

/// How many leaders' keys are remembered.
const KEYS_MAX: usize = 8;

/// Minimum time between requests for the leader's key, which any invalid token triggers.
const FETCH_INTERVAL: Duration = Duration::from_millis(20);

/// Issues and opens tokens.
pub(super) struct Tokens {
    /// Secrets and their keys, newest first.
    keys: RwLock<Vec<(Vec<u8>, TokenKey)>>,
    /// Set if keys come from the leader.
    leader: Option<Pool>,
    /// When the last fetch began, and its result.
    fetched: Mutex<(Instant, Result<(), PoolError>)>,
}

impl Tokens {
    pub(super) fn new(pool: Pool, shared_secret: Option<&[u8]>) -> Tokens {
        let keys = shared_secret
            .iter()
            .map(|secret| (secret.to_vec(), TokenKey::derive(secret)))
            .collect();
        Tokens {
            keys: RwLock::new(keys),
            leader: shared_secret.is_none().then_some(pool),
            fetched: Mutex::new((Instant::now(), Ok(()))),
        }
    }

    pub(super) async fn issue(&self, user: &str, password: &str) -> Result<String, PoolError> {
        self.refresh().await?;
        self.keys
            .read()
            .await
            .first()
            .and_then(|(_, key)| key.seal(user, password, now_s() + LIFETIME_S))
            .ok_or(PoolError::Odd)
    }

    /// Returns `None` for an invalid or expired token.
    pub(super) async fn open(&self, token: &str) -> Result<Option<Proof>, PoolError> {
        let attempt = || async {
            self.keys
                .read()
                .await
                .iter()
                .find_map(|(_, key)| key.open(token, now_s()))
        };
        if let Some(proof) = attempt().await {
            return Ok(Some(proof));
        }
        Box::pin(self.refresh()).await?;
        Ok(attempt().await)
    }

    /// Makes the current leader's key the newest. Concurrent callers share one request.
    async fn refresh(&self) -> Result<(), PoolError> {
        let (Some(leader), called) = (&self.leader, Instant::now()) else {
            return Ok(());
        };
        let mut fetched = self.fetched.lock().await;
        if fetched.0 <= called {
            sleep_until(fetched.0 + FETCH_INTERVAL).await;
            *fetched = (Instant::now(), self.fetch(leader).await);
        }
        fetched.1.clone()
    }

    async fn fetch(&self, leader: &Pool) -> Result<(), PoolError> {
        let secret = answer::bytes(
            leader
                .ask_leader_as_gateway(&[b"GATEWAY", b"TOKENKEY"])
                .await?,
        )?
        .ok_or(PoolError::Odd)?;
        let key = TokenKey::derive(&secret);
        let mut keys = self.keys.write().await;
        keys.retain(|(known, _)| *known != secret);
        keys.insert(0, (secret, key));
        keys.truncate(KEYS_MAX);
        Ok(())
    }
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

struct TokenKey(LessSafeKey);

impl TokenKey {
    fn derive(secret: &[u8]) -> TokenKey {
        let secret = Salt::new(HKDF_SHA256, b"corewheel etcd token").extract(secret);
        TokenKey(LessSafeKey::new(
            secret
                .expand(&[], &AES_256_GCM)
                .expect("HKDF can produce one AES key")
                .into(),
        ))
    }

    fn seal(&self, user: &str, password: &str, expiry_s: u64) -> Option<String> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).ok()?;
        let mut data = serde_json::to_vec(&(user, password, expiry_s)).ok()?;
        data.resize(data.len().next_multiple_of(PADDING_BYTES), b' ');
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut data)
            .ok()?;
        Some(BASE64_URL_SAFE_NO_PAD.encode([&nonce[..], &data].concat()))
    }

    fn open(&self, token: &str, now_s: u64) -> Option<Proof> {
        let mut bytes = Zeroizing::new(BASE64_URL_SAFE_NO_PAD.decode(token).ok()?);
        let (nonce, data) = bytes.split_first_chunk_mut()?;
        let plaintext = self
            .0
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), data)
            .ok()?;
        let (user, password, expiry_s): (String, String, u64) =
            serde_json::from_slice(plaintext).ok()?;
        (now_s < expiry_s).then_some(Proof::Password {
            user,
            password: password.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_opens_only_unchanged_unexpired_and_with_the_same_secret() {
        let token = TokenKey::derive(b"shared")
            .seal("app", "p\"w", 100)
            .unwrap();
        let key = TokenKey::derive(b"shared");
        assert_eq!(
            key.open(&token, 99),
            Some(Proof::Password {
                user: "app".into(),
                password: "p\"w".to_owned().into()
            })
        );
        assert_eq!(
            (
                key.open(&token, 100),
                TokenKey::derive(b"other").open(&token, 0)
            ),
            (None, None)
        );
        for index in 0..token.len() {
            let mut changed = token.clone();
            changed.replace_range(
                index..=index,
                if token[index..].starts_with('A') {
                    "B"
                } else {
                    "A"
                },
            );
            assert_eq!(
                (key.open(&changed, 0), key.open(&token[..index], 0)),
                (None, None)
            );
        }
    }
}
