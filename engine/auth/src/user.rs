//! An ACL user: credentials, flags and permissions.

use super::token::TokenHash;
use super::{Password, Roles, Token};
use shards::acl::{BadRule, OrderedMap, Permissions};
use std::mem;
use std::ops::Bound;

const NO_SUCH_PASSWORD: BadRule =
    BadRule::Invalid("The password you are trying to remove from the user does not exist");
const BAD_HASH: BadRule = BadRule::Invalid(
    "The password hash must be exactly 64 characters and contain only \
    lowercase hexadecimal characters",
);

/// An ACL user, indexed by name in [`super::Users`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The username.
    pub name: Box<[u8]>,
    /// A unique creation number. A user recreated under the same name gets a new one.
    pub birth: u64,
    /// Whether the user may log in.
    pub is_on: bool,
    /// `nopass`: any password is accepted.
    pub needs_no_password: bool,
    /// `skip-sanitize-payload`. It is only stored and reported: `RESTORE` payloads are always
    /// validated.
    pub skips_sanitizing: bool,
    /// The accepted password hashes.
    pub passwords: OrderedMap<Password, ()>,
    /// The API tokens by name, accepted until they expire.
    pub tokens: OrderedMap<Box<[u8]>, Token>,
    /// The ACL permissions.
    pub rights: Permissions,
}

/// An invalid list of ACL rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// This rule has an unmatched opening parenthesis.
    Open(Vec<u8>),
    /// This rule is invalid. It may contain a password.
    Rule(Vec<u8>, BadRule),
}

/// Configured defaults for new users and passwords.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Defaults {
    /// New users may access all pub/sub channels.
    pub all_channels: bool,
    /// New passwords are hashed with Argon2id.
    pub slow_passwords: bool,
}

impl User {
    /// A new user without permissions.
    pub fn new(name: &[u8], birth: u64, defaults: Defaults) -> User {
        User {
            name: name.into(),
            birth,
            is_on: false,
            needs_no_password: false,
            skips_sanitizing: false,
            passwords: OrderedMap::default(),
            tokens: OrderedMap::default(),
            rights: Permissions::none(defaults.all_channels),
        }
    }

    /// Whether the user is enabled and needs no password.
    pub fn is_open(&self) -> bool {
        self.is_on && self.needs_no_password
    }

    /// Applies all rules, or none.
    ///
    /// # Errors
    /// The first invalid rule.
    pub fn apply_all(
        &mut self,
        rules: &[&[u8]],
        defaults: Defaults,
        roles: &Roles,
    ) -> Result<(), RuleError> {
        let mut next = self.clone();
        for rule in joined(rules)? {
            if let Err(why) = next.apply(&rule, defaults, roles) {
                return Err(RuleError::Rule(rule, why));
            }
        }
        *self = next;
        Ok(())
    }

    /// Applies one rule. Rules that do not concern authentication go to the permissions.
    ///
    /// # Errors
    /// If the rule is invalid. Nothing changes then.
    pub fn apply(&mut self, rule: &[u8], defaults: Defaults, roles: &Roles) -> Result<(), BadRule> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"nopass" => {
                self.needs_no_password = true;
                self.passwords = OrderedMap::default();
            }
            // Removes every credential, including tokens.
            b"resetpass" => {
                self.needs_no_password = false;
                self.passwords = OrderedMap::default();
                self.tokens = OrderedMap::default();
            }
            b"reset" => *self = User::new(&self.name, self.birth, defaults),
            b"resetroles" => self.rights.set_roles(Vec::new()),
            [b'r', b'o', b'l', b'e', b'=', ..] => self.rights.set_roles(roles.named(&rule[5..])?),
            [b't', b'o', b'k', b'e', b'n', b'=', ..] => self.put_token(Token::parse(&rule[6..])?),
            _ => match rule {
                [b'>', word @ ..] if self.password_of(word).is_some() => {
                    self.needs_no_password = false
                }
                [b'>', word @ ..] if defaults.slow_passwords => self.add(Password::argon2id(word)),
                [b'>', word @ ..] => self.add(Password::sha256(word)),
                [b'#', hash @ ..] => self.add(Password::parse(hash).ok_or(BAD_HASH)?),
                [b'<', word @ ..] => self.remove(self.password_of(word))?,
                [b'!', hash @ ..] => self.remove(Some(Password::parse(hash).ok_or(BAD_HASH)?))?,
                _ => self.rights.apply(rule, defaults.all_channels)?,
            },
        }
        Ok(())
    }

    /// The stored hash of this password, if any. Each Argon2id hash is slow to check.
    fn password_of(&self, word: &[u8]) -> Option<Password> {
        let quick = Password::sha256(word);
        if self.passwords.contains(&quick) {
            Some(quick)
        } else {
            self.slow_passwords()
                .find(|known| known.is_of(word))
                .cloned()
        }
    }

    fn add(&mut self, password: Password) {
        if !self.passwords.contains(&password) {
            self.passwords.push(password, ());
        }
        self.needs_no_password = false;
    }

    fn remove(&mut self, password: Option<Password>) -> Result<(), BadRule> {
        if password.is_some_and(|password| self.passwords.remove(&password)) {
            Ok(())
        } else {
            Err(NO_SUCH_PASSWORD)
        }
    }

    /// Adds a token, replacing any of the same name.
    pub(super) fn put_token(&mut self, token: Token) {
        self.tokens.push(token.name.clone(), token);
    }

    /// Its token with this hash.
    pub fn token(&self, hash: &TokenHash) -> Option<&Token> {
        self.tokens
            .iter()
            .map(|(_, token)| token)
            .find(|token| token.hash() == *hash)
    }

    /// Whether the user has an Argon2id password.
    pub fn has_slow_password(&self) -> bool {
        self.slow_passwords().next().is_some()
    }

    fn slow_passwords(&self) -> impl Iterator<Item = &Password> {
        self.passwords
            .range((Bound::Excluded(Password::SHA256_MAX), Bound::Unbounded))
    }

    /// The user's flags, in the order in which Redis lists them.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> + Clone {
        let on = if self.is_on { "on" } else { "off" };
        let sanitizing = if self.skips_sanitizing {
            "skip-sanitize-payload"
        } else {
            "sanitize-payload"
        };
        std::iter::once(on)
            .chain(self.needs_no_password.then_some("nopass"))
            .chain(std::iter::once(sanitizing))
    }

    /// The user's ACL line: `user alice on #… ~* &* +@all`.
    pub fn line(&self) -> Vec<u8> {
        let mut line = [b"user ", &*self.name].concat();
        for flag in self.flags() {
            line.push(b' ');
            line.extend_from_slice(flag.as_bytes());
        }
        for password in self.passwords.keys() {
            line.extend_from_slice(format!(" #{}", password.text()).as_bytes());
        }
        for (_, token) in self.tokens.iter() {
            line.push(b' ');
            line.extend_from_slice(&token.rule());
        }
        if self.rights.roles().len() > 0 {
            line.extend_from_slice(b" role=");
            line.extend_from_slice(&self.rights.roles().collect::<Vec<_>>().join(&b','));
        }
        line.push(b' ');
        line.extend_from_slice(&self.rights.describe());
        line
    }
}

/// Joins the rules of each parenthesized selector, which may span several arguments.
pub(super) fn joined(rules: &[&[u8]]) -> Result<Vec<Vec<u8>>, RuleError> {
    let mut all: Vec<Vec<u8>> = Vec::new();
    let mut open: Option<(usize, Vec<u8>)> = None;
    for (index, rule) in rules.iter().enumerate() {
        match &mut open {
            None if rule.first() == Some(&b'(') && rule.last() != Some(&b')') => {
                open = Some((index, rule.to_vec()))
            }
            None => all.push(rule.to_vec()),
            Some((_, begun)) => {
                begun.push(b' ');
                begun.extend_from_slice(rule);
                if rule.last() == Some(&b')') {
                    all.push(mem::take(begun));
                    open = None;
                }
            }
        }
    }
    match open {
        None => Ok(all),
        Some((from, _)) => Err(RuleError::Open(rules[from].to_vec())),
    }
}
