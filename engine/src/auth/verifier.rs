//! Verifies Argon2id passwords and JWT signatures on a background thread, so that they do not stall an event loop.
//!
//! Successful results are cached under a per-process HMAC key until the user's passwords or the issuer's keys change. A flood of
//! wrong guesses therefore delays only first-time logins, and addresses take turns.

use super::jwt::Trust;
use super::round_robin::RoundRobin;
use super::{Origin, Password, User};
use ring::hmac::{self, HMAC_SHA256, Key};
use ring::rand::SystemRandom;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::thread;
use zeroize::Zeroizing;

/// Right answers that are remembered; beyond that all are forgotten.
const RIGHT_MAX: usize = 10_000;

/// The result of a successful authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedIdentity {
    /// The user's name.
    pub user: Box<[u8]>,
    /// Until when that holds, in seconds since 1970; `None` for as long as they like.
    pub until_s: Option<u64>,
}

/// A pending verification result. It resolves to `None` if authentication failed.
pub type Verdict = Arc<OnceLock<Option<VerifiedIdentity>>>;

/// The cache key: an HMAC of the credential.
type Mark = [u8; 32];

struct VerifyRequest {
    /// `None` for the server's own checks.
    origin: Option<Origin>,
    word: Zeroizing<Vec<u8>>,
    by: Credential,
    mark: Mark,
    verdict: Verdict,
}

/// What a password or token is verified against.
enum Credential {
    /// Passwords, and whose they are. Nobody's if they stand for those of a user who does not exist, or has others: nothing is right then.
    Passwords(Vec<Password>, Option<Box<[u8]>>),
    /// The keys of an issuer, at this time.
    Trust(Arc<Trust>, u64),
}

impl Credential {
    fn judge(&self, word: &[u8]) -> Option<VerifiedIdentity> {
        match self {
            Credential::Passwords(passwords, user) => {
                // All of them, whichever is right.
                let is_right = passwords.iter().fold(false, |is_right, password| is_right | password.is_of(word));
                user.clone().filter(|_| is_right).map(|user| VerifiedIdentity { user, until_s: None })
            }
            Credential::Trust(trust, now_s) => trust.prove(word, *now_s),
        }
    }
}

/// The verification thread's queue and result cache.
#[derive(Default)]
pub struct Verifier {
    key: OnceLock<Key>,
    right: Arc<Mutex<HashMap<Mark, VerifiedIdentity>>>,
    questions: OnceLock<mpsc::Sender<VerifyRequest>>,
}

impl Verifier {
    /// Whom this password was found to prove before.
    pub fn recall_password(&self, user: &User, word: &[u8]) -> Option<VerifiedIdentity> {
        lock(&self.right).get(&self.mark_of_password(user, word)).cloned()
    }

    /// Asks whether `word` is one of the slow passwords of `user`. For who has none those of `decoy` are compared, so that nobody learns
    /// anything from the time. A client asks one question at a time, which bounds them.
    pub fn ask_password(&self, user: Option<&User>, decoy: &User, word: &[u8]) -> Verdict {
        self.ask_password_from(None, user, decoy, word)
    }

    /// [`Verifier::ask_password`] in the turn of a client's address.
    pub(crate) fn ask_password_from(&self, origin: Option<Origin>, user: Option<&User>, decoy: &User, word: &[u8]) -> Verdict {
        let user = user.filter(|user| user.has_slow_password());
        let whose = user.unwrap_or(decoy);
        self.ask(
            origin,
            Credential::Passwords(whose.passwords.keys().cloned().collect(), user.map(|user| user.name.clone())),
            self.mark_of_password(whose, word),
            word,
        )
    }

    /// Whom this signed token was found to prove before, if it still holds.
    pub fn recall_token(&self, trust: &Trust, word: &[u8], now_s: u64) -> Option<VerifiedIdentity> {
        let known = lock(&self.right).get(&self.mark(&[&trust.epoch, word])).cloned();
        known.filter(|proven| proven.until_s.is_none_or(|until_s| now_s < until_s))
    }

    /// Asks whom a signed token proves somebody to be.
    pub fn ask_token(&self, trust: &Arc<Trust>, word: &[u8], now_s: u64) -> Verdict {
        self.ask_token_from(None, trust, word, now_s)
    }

    /// [`Verifier::ask_token`] in the turn of a client's address.
    pub(crate) fn ask_token_from(&self, origin: Option<Origin>, trust: &Arc<Trust>, word: &[u8], now_s: u64) -> Verdict {
        self.ask(origin, Credential::Trust(trust.clone(), now_s), self.mark(&[&trust.epoch, word]), word)
    }

    /// Verifies a signed token on the calling thread, which takes up to 0.1 ms unless the result is cached.
    pub(crate) fn verify_token(&self, trust: &Trust, word: &[u8], now_s: u64) -> Option<VerifiedIdentity> {
        let verify = || trust.prove(word, now_s).inspect(|proven| remember(&self.right, self.mark(&[&trust.epoch, word]), proven));
        self.recall_token(trust, word, now_s).or_else(verify)
    }

    fn ask(&self, origin: Option<Origin>, by: Credential, mark: Mark, word: &[u8]) -> Verdict {
        let verdict = Verdict::default();
        let question = VerifyRequest { origin, word: Zeroizing::new(word.to_vec()), by, mark, verdict: verdict.clone() };
        self.questions.get_or_init(|| start(self.right.clone())).send(question).expect("the thread ends after its questions");
        verdict
    }

    fn mark_of_password(&self, user: &User, word: &[u8]) -> Mark {
        let kept = user.passwords.keys().map(|password| password.text() + " ").collect::<String>();
        self.mark(&[&user.name, b" ", kept.as_bytes(), word])
    }

    fn mark(&self, parts: &[&[u8]]) -> Mark {
        let key = self.key.get_or_init(|| Key::generate(HMAC_SHA256, &SystemRandom::new()).expect("the kernel has chance to give"));
        let mut context = hmac::Context::with_key(key);
        parts.iter().for_each(|part| context.update(part));
        context.sign().as_ref().try_into().expect("HMAC-SHA256 has 32 bytes")
    }
}

fn lock(right: &Mutex<HashMap<Mark, VerifiedIdentity>>) -> MutexGuard<'_, HashMap<Mark, VerifiedIdentity>> {
    right.lock().unwrap_or_else(PoisonError::into_inner)
}

fn remember(right: &Mutex<HashMap<Mark, VerifiedIdentity>>, mark: Mark, proven: &VerifiedIdentity) {
    let mut right = lock(right);
    if right.len() >= RIGHT_MAX {
        right.clear();
    }
    right.insert(mark, proven.clone());
}

fn start(right: Arc<Mutex<HashMap<Mark, VerifiedIdentity>>>) -> mpsc::Sender<VerifyRequest> {
    let (sender, questions) = mpsc::channel::<VerifyRequest>();
    let work = move || {
        let mut waiting = RoundRobin::new();
        loop {
            questions.try_iter().for_each(|question| waiting.push(question.origin, question));
            let Some(VerifyRequest { word, by, mark, verdict, .. }) = waiting.pop().or_else(|| questions.recv().ok()) else { return };
            let proven = by.judge(&word);
            if let Some(proven) = &proven {
                remember(&right, mark, proven);
            }
            let _ = verdict.set(proven);
        }
    };
    thread::Builder::new().name("passwords".into()).spawn(work).expect("a server can start one more thread");
    sender
}
