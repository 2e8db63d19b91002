//! A session that survives reconnects: it restores the login and database, and follows cluster redirects.
//!
//! A request that was in flight when the connection failed is never resent, because it may have been executed.

use super::confirm::{BYTES_BIG, Danger, KEYS_WEIGHED_MAX};
use crate::format::{bytes, count};
use crate::info::Info;
use crate::link::{Link, WaitPolicy};
use crate::target::Login;
use crate::{ToolError, reply};
use client::Endpoint;
use shards::wire::Value;
use std::time::{Duration, Instant};

const NAME: &str = "corewheel-cli";
/// Nodes that point at each other are asked so often.
const REDIRECTIONS_MAX: usize = 5;
/// Between two tries to reach a server that has gone.
const CONNECT_AGAIN: Duration = Duration::from_secs(1);

/// The conversation.
pub(super) struct Session {
    endpoint: Endpoint,
    login: Login,
    follows: bool,
    wait_policy: WaitPolicy,
    link: Option<Link>,
    /// Whether the server was out of reach when it was last wanted.
    is_away: bool,
    /// From the last request to its reply.
    pub(super) took: Duration,
    /// Between `MULTI` and `EXEC`, where only what the user types may be sent.
    pub(super) is_in_transaction: bool,
}

impl Session {
    /// Begins with a connection, so that a wrong address is told at once.
    pub(super) fn open(endpoint: Endpoint, login: Login, follows: bool, wait_policy: WaitPolicy) -> Result<Session, ToolError> {
        let mut session =
            Session { endpoint, login, follows, wait_policy, link: None, is_away: false, took: Duration::ZERO, is_in_transaction: false };
        session.link()?;
        Ok(session)
    }

    /// What stands before the cursor: where, which database, whether in a transaction.
    pub(super) fn prompt(&self) -> String {
        let endpoint = if self.is_away { format!("{} (not connected)", self.endpoint) } else { self.endpoint.to_string() };
        let db = if self.login.db > 0 { format!("[{}]", self.login.db) } else { String::new() };
        format!("{endpoint}{db}{}> ", if self.is_in_transaction { "(tx)" } else { "" })
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// The connection; a new one where there is none, or where the server has hung up meanwhile.
    pub(super) fn link(&mut self) -> Result<&mut Link, ToolError> {
        if self.link.as_mut().is_some_and(Link::is_closed) {
            self.link = None;
            if std::mem::take(&mut self.is_in_transaction) {
                return Err(ToolError::Unreachable(
                    "connection lost: the transaction was discarded and this command was not sent".to_owned(),
                ));
            }
        }
        if self.link.is_none() {
            self.is_away = true;
            self.link = Some(Link::connect(&self.endpoint, &self.login, NAME, self.wait_policy.clone())?);
            self.is_away = false;
        }
        Ok(self.link.as_mut().expect("it was just made"))
    }

    /// A request and its reply, which may be an error.
    pub(super) fn call(&mut self, words: &[Vec<u8>]) -> Result<Value, ToolError> {
        let began = Instant::now();
        let mut value = self.call_here(words)?;
        for _ in 0..REDIRECTIONS_MAX {
            let Value::Error(text) = &value else { break };
            let Some((asks, to)) = redirection(text).filter(|_| self.follows) else { break };
            let Some(endpoint) = self.endpoint.redirected(to) else { break };
            value = if asks {
                // For this one request: the slot has not moved yet.
                let mut link = Link::connect(&endpoint, &Login { db: 0, ..self.login.clone() }, NAME, self.wait_policy.clone())?;
                link.ask("ASKING")?;
                link.call(words)?
            } else {
                self.endpoint = endpoint;
                self.link = None;
                self.call_here(words)?
            };
        }
        self.took = began.elapsed();
        self.remember(words, &value);
        Ok(value)
    }

    fn call_here(&mut self, words: &[Vec<u8>]) -> Result<Value, ToolError> {
        let name = words[0].to_ascii_lowercase();
        let is_unsubscribing = name.ends_with(b"unsubscribe");
        let link = self.link()?;
        let answer = link.send(words).and_then(|()| {
            loop {
                match link.next()? {
                    // News that client-side caching asked for, between replies.
                    Value::Push(parts) if !is_unsubscribing => eprint!("{}", super::text::show(&Value::Push(parts))),
                    reply => return Ok(reply),
                }
            }
        });
        match answer {
            Err(ToolError::Unreachable(_)) if name == b"shutdown" => {
                self.link = None;
                Ok(Value::Status("OK".to_owned()))
            }
            Err(trouble) => {
                self.link = None;
                self.is_in_transaction = false;
                Err(match trouble {
                    ToolError::Unreachable(why) => {
                        ToolError::Unreachable(format!("{why}; the command may have been executed and was not retried"))
                    }
                    other => other,
                })
            }
            answer => answer,
        }
    }

    /// What has to be said again on the next connection.
    fn remember(&mut self, words: &[Vec<u8>], reply: &Value) {
        if let Value::Error(_) = reply {
            return;
        }
        match (words[0].to_ascii_lowercase().as_slice(), &words[1..]) {
            (b"select", [db]) if !self.is_in_transaction => {
                self.login.db = std::str::from_utf8(db).ok().and_then(|db| db.parse().ok()).unwrap_or(0);
            }
            (b"auth", who) => {
                if let [user, _] = who {
                    self.login.user = Some(String::from_utf8_lossy(user).into_owned());
                }
                self.login.password = who.last().cloned();
                // Now RESP3 can be agreed on.
                self.link = None;
            }
            (b"reset", _) => {
                self.login.db = 0;
                self.is_in_transaction = false;
                self.link = None;
            }
            (b"multi", _) => self.is_in_transaction = true,
            (b"exec" | b"discard", _) => self.is_in_transaction = false,
            _ => {}
        }
    }

    /// Sends a request that has no end, and hands on what comes until somebody presses Ctrl-C. Once it has worked, a server that goes is
    /// waited for and asked again.
    pub(super) fn listen(&mut self, words: &[Vec<u8>], mut heard: impl FnMut(&Value) -> Result<(), ToolError>) -> Result<(), ToolError> {
        let mut has_heard = false;
        loop {
            let ended = self.listen_once(words, &mut |value| {
                has_heard = true;
                heard(value)
            });
            // Whatever this connection still wants to tell is told to nobody.
            self.link = None;
            match ended {
                Err(ToolError::Unreachable(why)) if has_heard => {
                    eprintln!("{why}; reconnecting");
                    self.wait_policy.wait(CONNECT_AGAIN)?;
                }
                ended => return ended,
            }
        }
    }

    fn listen_once(&mut self, words: &[Vec<u8>], heard: &mut dyn FnMut(&Value) -> Result<(), ToolError>) -> Result<(), ToolError> {
        let link = self.link()?;
        link.send(words)?;
        loop {
            let value = link.next()?;
            heard(&value)?;
            if let Value::Error(_) = value {
                return Ok(());
            }
        }
    }

    /// Something of our own, between what the user types; nothing where that would be in the way.
    pub(super) fn look(&mut self, words: &[&str]) -> Option<Value> {
        if self.is_in_transaction {
            return None;
        }
        let words: Vec<Vec<u8>> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
        self.call(&words).ok().filter(|reply| !matches!(reply, Value::Error(_)))
    }

    /// What to ask before a dangerous request, with what would be lost; `None` if it is not worth a question.
    pub(super) fn question(&mut self, danger: Danger, words: &[Vec<u8>]) -> Option<String> {
        let endpoint = self.endpoint.clone();
        Some(match danger {
            Danger::Everything => {
                let info = self.look(&["INFO", "keyspace"]).and_then(|told| reply::text(&told)).unwrap_or_default();
                let info = Info::parse(&info);
                let keys: Vec<f64> = info.numbered("db").filter_map(|(_, row)| row.number("keys")).collect();
                format!("This deletes all {} keys in {} databases on {endpoint}.", count(keys.iter().sum()), keys.len())
            }
            Danger::Database => {
                let keys = self.look(&["DBSIZE"]).and_then(|told| reply::number(&told));
                let keys = keys.map_or_else(|| "all keys".to_owned(), |keys| format!("all {} keys", count(keys as f64)));
                format!("This deletes {keys} in database {} on {endpoint}.", self.login.db)
            }
            Danger::Stop => format!("This stops the server at {endpoint}."),
            Danger::ManyKeys(keys) => format!("This deletes {keys} keys on {endpoint}."),
            Danger::Keys => {
                if self.is_in_transaction {
                    return None;
                }
                let weigh = |key: &Vec<u8>| {
                    let words = [b"MEMORY".to_vec(), b"USAGE".to_vec(), key.clone()];
                    self.call(&words).ok().as_ref().and_then(reply::number).unwrap_or(0) as u64
                };
                let total: u64 = words[1..].iter().take(KEYS_WEIGHED_MAX).map(weigh).sum();
                if total < BYTES_BIG {
                    return None;
                }
                format!("This deletes {} of data on {endpoint}.", bytes(total))
            }
        })
    }
}

/// Whether a request has no end: what follows is news.
pub(super) fn is_endless(words: &[Vec<u8>]) -> bool {
    matches!(words[0].to_ascii_lowercase().as_slice(), b"subscribe" | b"psubscribe" | b"ssubscribe" | b"monitor")
}

/// Where `MOVED` or `ASK` sends, and whether it is only asked.
pub(super) fn redirection(error: &str) -> Option<(bool, &str)> {
    let mut words = error.split(' ');
    let asks = match words.next()? {
        "MOVED" => false,
        "ASK" => true,
        _ => return None,
    };
    Some((asks, words.nth(1)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirections_are_known() {
        assert_eq!(redirection("MOVED 866 127.0.0.1:6480"), Some((false, "127.0.0.1:6480")));
        assert_eq!(redirection("ASK 866 :6480"), Some((true, ":6480")));
        assert_eq!(redirection("ERR MOVED 1 2"), None);
        assert_eq!(redirection("MOVED 1"), None);
    }
}
