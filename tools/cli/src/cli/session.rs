//! A session that survives reconnects: it restores the login and database, and follows cluster
//! redirects.
//!
//! A request that was in flight when the connection failed is never resent, because it may have
//! been executed.

use super::confirm::{BYTES_BIG, Danger, KEYS_MEASURED_MAX};
use super::fan_out;
use super::primaries::Primaries;
use crate::format::{bytes, count};
use crate::info::Info;
use crate::link::{Link, WaitPolicy};
use crate::{ToolError, reply};
use client::Endpoint;
use client::target::Login;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use wire::slot::Slot;
use wire::{Code, Redirect, Value};

const NAME: &str = "corewheel-cli";
/// Maximum redirects per request, in case nodes redirect to each other.
pub(super) const REDIRECTIONS_MAX: usize = 5;
/// Delay between reconnection attempts.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// The client's connection and session state.
pub(super) struct Session {
    endpoint: Endpoint,
    login: Login,
    follows_redirects: bool,
    uses_resp2: bool,
    wait_policy: WaitPolicy,
    link: Option<Link>,
    /// With `-c`, once something has needed all keys.
    primaries: Option<Primaries>,
    /// Whether the last connection attempt failed.
    is_disconnected: bool,
    /// Round-trip time of the last request.
    pub(super) took: Duration,
    /// Between `MULTI` and `EXEC`, when only the user's commands may be sent.
    pub(super) is_in_transaction: bool,
}

impl Session {
    /// Connects immediately, so that a wrong address fails early.
    pub(super) fn open(
        endpoint: Endpoint,
        login: Login,
        follows_redirects: bool,
        uses_resp2: bool,
        wait_policy: WaitPolicy,
    ) -> Result<Session, ToolError> {
        let mut session = Session {
            endpoint,
            login,
            follows_redirects,
            uses_resp2,
            wait_policy,
            link: None,
            primaries: None,
            is_disconnected: false,
            took: Duration::ZERO,
            is_in_transaction: false,
        };
        session.link()?;
        Ok(session)
    }

    /// The prompt: endpoint, database and transaction state.
    pub(super) fn prompt(&self) -> String {
        let endpoint = if self.is_disconnected {
            format!("{} (not connected)", self.endpoint)
        } else {
            self.endpoint.to_string()
        };
        let db = if self.login.db > 0 {
            format!("[{}]", self.login.db)
        } else {
            String::new()
        };
        format!(
            "{endpoint}{db}{}> ",
            if self.is_in_transaction { "(tx)" } else { "" }
        )
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(super) fn db(&self) -> u32 {
        self.login.db
    }

    /// Calls `probe` until it reaches the servers, so that monitoring outlasts a restart.
    pub(super) fn retrying<T>(
        &mut self,
        mut probe: impl FnMut(&mut [Link]) -> Result<T, ToolError>,
    ) -> Result<T, ToolError> {
        loop {
            match self.links().and_then(&mut probe) {
                Err(error @ ToolError::Unreachable(_)) => {
                    self.link = None;
                    self.primaries = None;
                    eprintln!("{error}; reconnecting");
                    self.wait_policy.wait(RECONNECT_DELAY)?;
                }
                result => return result,
            }
        }
    }

    /// Returns the connection, reconnecting if there is none or the server has closed it.
    pub(super) fn link(&mut self) -> Result<&mut Link, ToolError> {
        if self.link.as_mut().is_some_and(Link::is_closed) {
            self.link = None;
            if std::mem::take(&mut self.is_in_transaction) {
                return Err(ToolError::Unreachable(
                    "connection lost: the transaction was discarded and this command was not sent"
                        .to_owned(),
                ));
            }
        }
        if self.link.is_none() {
            self.is_disconnected = true;
            self.link = Some(self.connect(&self.endpoint, &self.login)?);
            self.is_disconnected = false;
        }
        Ok(self.link.as_mut().expect("connected above"))
    }

    /// The connections that together have all keys: with `-c` one to each primary, and otherwise
    /// the session's own.
    pub(super) fn links(&mut self) -> Result<&mut [Link], ToolError> {
        if !self.follows_redirects {
            return self.link().map(std::slice::from_mut);
        }
        // After an error, the connections may have unread replies.
        let mut known = self.primaries.take();
        if !known.as_mut().map_or(Ok(false), Primaries::is_current)? {
            let connect = |endpoint: &Endpoint| self.connect(endpoint, &self.login);
            known = Some(Primaries::discover(&self.endpoint, connect)?);
        }
        self.primaries = known;
        Ok(&mut self.primaries.as_mut().expect("discovered above").links)
    }

    /// Fails if slots have moved since [`Session::links`], because a scan may then miss their keys.
    pub(super) fn check_no_slot_moved(&mut self) -> Result<(), ToolError> {
        match self
            .primaries
            .as_mut()
            .map_or(Ok(true), Primaries::is_current)?
        {
            true => Ok(()),
            false => Err(ToolError::Refused(
                "incomplete: the cluster changed meanwhile, so keys may be missing; run this again"
                    .to_owned(),
            )),
        }
    }

    /// Opens a further connection with the session's login and database.
    pub(super) fn connect_to(&self, endpoint: &Endpoint) -> Result<Link, ToolError> {
        self.connect(endpoint, &self.login)
    }

    pub(super) fn follows_redirects(&self) -> bool {
        self.follows_redirects
    }

    fn connect(&self, endpoint: &Endpoint, login: &Login) -> Result<Link, ToolError> {
        let mut link = Link::connect(endpoint, login, NAME, self.wait_policy.clone())?;
        if self.uses_resp2 {
            // A server that refuses this has also refused `HELLO 3`.
            link.call(&["HELLO", "2"])?;
        }
        Ok(link)
    }

    /// Sends a request and returns its reply, which may be an error.
    pub(super) fn call(&mut self, args: &[Vec<u8>]) -> Result<Value, ToolError> {
        let began = Instant::now();
        let may_fan_out = self.follows_redirects && !self.is_in_transaction;
        let mut value = match may_fan_out && fan_out::needs_all_primaries(&args[0]) {
            true => self.call_all_primaries(args)?,
            false => self.call_following(args)?,
        };
        let is_cross_slot =
            matches!(&value, Value::Error(text) if Code::of(text) == Code::CrossSlot);
        if may_fan_out && is_cross_slot && fan_out::is_per_key(&args[0]) {
            value = self.call_per_key(args)?;
        }
        self.took = began.elapsed();
        self.track_state(args, &value);
        Ok(value)
    }

    fn call_all_primaries(&mut self, args: &[Vec<u8>]) -> Result<Value, ToolError> {
        let links = self.links()?.iter_mut();
        let replies: Result<Vec<Value>, _> = links.map(|link| link.call(args)).collect();
        let value = fan_out::combine(replies.inspect_err(|_| self.primaries = None)?);
        self.check_no_slot_moved()?;
        Ok(value)
    }

    /// Keys are grouped by slot, so that the session changes its node less often.
    fn call_per_key(&mut self, args: &[Vec<u8>]) -> Result<Value, ToolError> {
        let mut keys = args[1..].to_vec();
        keys.sort_by_cached_key(|key| Slot::of(key).0);
        let requests = keys.into_iter().map(|key| [args[0].clone(), key]);
        let replies: Result<Vec<Value>, _> =
            requests.map(|one| self.call_following(&one)).collect();
        replies.map(fan_out::combine)
    }

    fn call_following(&mut self, args: &[Vec<u8>]) -> Result<Value, ToolError> {
        let mut value = self.call_current_node(args)?;
        for _ in 0..REDIRECTIONS_MAX {
            let Value::Error(text) = &value else { break };
            let Some(redirect) = Redirect::parse(text).filter(|_| self.follows_redirects) else {
                break;
            };
            let endpoint = self.endpoint.follow(&redirect);
            value = if redirect.is_ask {
                // ASK applies to this request only: the slot has not moved yet.
                let login = Login {
                    db: 0,
                    ..self.login.clone()
                };
                let mut link = self.connect(&endpoint, &login)?;
                link.ask("ASKING")?;
                link.call(args)?
            } else {
                self.endpoint = endpoint;
                self.link = None;
                self.call_current_node(args)?
            };
        }
        Ok(value)
    }

    fn call_current_node(&mut self, args: &[Vec<u8>]) -> Result<Value, ToolError> {
        let name = args[0].to_ascii_lowercase();
        let is_unsubscribing = name.ends_with(b"unsubscribe");
        let link = self.link()?;
        let answer = link.send(args).and_then(|()| {
            loop {
                match link.next()? {
                    // Client-side caching invalidations can arrive between replies.
                    Value::Push(parts) if !is_unsubscribing => {
                        eprint!("{}", super::text::show(&Value::Push(parts)))
                    }
                    reply => return Ok(reply),
                }
            }
        });
        match answer {
            Err(ToolError::Unreachable(_)) if name == b"shutdown" => {
                self.link = None;
                Ok(Value::Status("OK".to_owned()))
            }
            Err(error) => {
                self.link = None;
                self.is_in_transaction = false;
                Err(match error {
                    ToolError::Unreachable(why) => ToolError::Unreachable(format!(
                        "{why}; the command may have been executed and was not retried"
                    )),
                    other => other,
                })
            }
            answer => answer,
        }
    }

    /// Tracks the session state to restore after a reconnect.
    pub(super) fn track_state(&mut self, args: &[Vec<u8>], reply: &Value) {
        if let Value::Error(error) = reply {
            self.is_in_transaction &= Code::of(error) != Code::ExecAbort;
            return;
        }
        match (args[0].to_ascii_lowercase().as_slice(), &args[1..]) {
            (b"select", [db]) if !self.is_in_transaction => {
                self.login.db = std::str::from_utf8(db)
                    .ok()
                    .and_then(|db| db.parse().ok())
                    .unwrap_or(0);
                self.primaries = None;
            }
            (b"auth", credentials) => {
                if let [user, _] = credentials {
                    self.login.user = Some(String::from_utf8_lossy(user).into_owned());
                }
                self.login.password = credentials.last().cloned();
                // Reconnect to negotiate RESP3 with the new credentials.
                self.link = None;
                self.primaries = None;
            }
            (b"reset", _) => {
                self.login.db = 0;
                self.is_in_transaction = false;
                self.link = None;
                self.primaries = None;
            }
            (b"multi", _) => self.is_in_transaction = true,
            (b"exec" | b"discard", _) => self.is_in_transaction = false,
            _ => {}
        }
    }

    /// Sends a streaming command and passes on its messages until Ctrl-C. Once a message has
    /// arrived, a lost connection is reopened and the command is resent.
    pub(super) fn stream(
        &mut self,
        args: &[Vec<u8>],
        mut on_message: impl FnMut(&Value) -> Result<(), ToolError>,
    ) -> Result<(), ToolError> {
        let mut has_received = false;
        loop {
            let result = self.stream_once(args, &mut |value| {
                has_received = true;
                on_message(value)
            });
            // Discard any messages still pending on this connection.
            self.link = None;
            match result {
                Err(ToolError::Unreachable(why)) if has_received => {
                    eprintln!("{why}; reconnecting");
                    self.wait_policy.wait(RECONNECT_DELAY)?;
                }
                result => return result,
            }
        }
    }

    fn stream_once(
        &mut self,
        args: &[Vec<u8>],
        on_message: &mut dyn FnMut(&Value) -> Result<(), ToolError>,
    ) -> Result<(), ToolError> {
        self.link()?.send(args)?;
        let mut redirections = 0;
        loop {
            let value = self.link.as_mut().expect("connected above").next()?;
            // A shard channel belongs to one primary.
            if let Value::Error(text) = &value
                && let Some(redirect) = Redirect::parse(text)
                && self.follows_redirects
                && redirections < REDIRECTIONS_MAX
            {
                redirections += 1;
                self.endpoint = self.endpoint.follow(&redirect);
                self.link = None;
                self.link()?.send(args)?;
                continue;
            }
            on_message(&value)?;
            if let Value::Error(_) = value {
                return Ok(());
            }
        }
    }

    /// Runs an internal query between the user's commands. Returns `None` inside a transaction or
    /// on any error.
    pub(super) fn query(&mut self, args: &[&str]) -> Option<Value> {
        if self.is_in_transaction {
            return None;
        }
        let args: Vec<Vec<u8>> = args.iter().map(|word| word.as_bytes().to_vec()).collect();
        self.call(&args)
            .ok()
            .filter(|reply| !matches!(reply, Value::Error(_)))
    }

    /// `None` inside a transaction or on any error.
    fn keys_by_database(&mut self) -> Option<BTreeMap<String, f64>> {
        if self.is_in_transaction {
            return None;
        }
        let mut keys = BTreeMap::new();
        for link in self.links().ok()? {
            let Ok(info) = link.ask("INFO keyspace") else {
                // The reply may still arrive.
                self.link = None;
                self.primaries = None;
                return None;
            };
            for (db, row) in Info::parse(&reply::text(&info)?).numbered("db") {
                *keys.entry(db.to_string()).or_default() += row.number("keys")?;
            }
        }
        Some(keys)
    }

    /// The confirmation prompt for a destructive request, stating what would be lost; `None` if no
    /// confirmation is needed.
    pub(super) fn confirmation_prompt(
        &mut self,
        danger: Danger,
        args: &[Vec<u8>],
    ) -> Option<String> {
        let endpoint = self.endpoint.clone();
        let scope = match self.follows_redirects && !self.is_in_transaction {
            true => format!("{endpoint} and all other primaries of its cluster"),
            false => endpoint.to_string(),
        };
        Some(match danger {
            Danger::Everything => {
                let keys = self.keys_by_database().unwrap_or_default();
                format!(
                    "This deletes all {} keys in {} databases on {scope}.",
                    count(keys.values().sum()),
                    keys.len()
                )
            }
            Danger::Database => {
                let keys = self
                    .query(&["DBSIZE"])
                    .and_then(|value| reply::number(&value));
                let keys = keys.map_or_else(
                    || "all keys".to_owned(),
                    |keys| format!("all {} keys", count(keys as f64)),
                );
                format!(
                    "This deletes {keys} in database {} on {scope}.",
                    self.login.db
                )
            }
            Danger::Stop => format!("This stops the server at {endpoint}."),
            Danger::ManyKeys(keys) => format!("This deletes {keys} keys on {scope}."),
            Danger::Keys => {
                if self.is_in_transaction {
                    return None;
                }
                let memory_usage = |key: &Vec<u8>| {
                    let args = [b"MEMORY".to_vec(), b"USAGE".to_vec(), key.clone()];
                    self.call(&args)
                        .ok()
                        .as_ref()
                        .and_then(reply::number)
                        .unwrap_or(0) as u64
                };
                let total: u64 = args[1..]
                    .iter()
                    .take(KEYS_MEASURED_MAX)
                    .map(memory_usage)
                    .sum();
                if total < BYTES_BIG {
                    return None;
                }
                format!("This deletes {} of data on {scope}.", bytes(total))
            }
        })
    }
}

/// Whether a command streams messages indefinitely.
pub(super) fn is_streaming(args: &[Vec<u8>]) -> bool {
    matches!(
        args[0].to_ascii_lowercase().as_slice(),
        b"subscribe" | b"psubscribe" | b"ssubscribe" | b"monitor"
    )
}
