//! `LISTEN` and `NOTIFY`.
//!
//! A transaction appends its notifications to a log in the database's store, under a lock that
//! orders them as the commits are. Each process with a listener polls the log. Later commits delete
//! entries that are older than [`RETENTION_MICROS`].

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sql_storage::{Isolation, KeyRange, LockMode, LockWait, ScanOptions, View};
use sql_types::{Datum, Result};

use super::Context;
use super::instance::OpenDatabase;
use super::session_state::SessionState;
use super::session_state::activity::Events;
use crate::foundation::{layout, lock};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETENTION_MICROS: i64 = 60_000_000;
const PAYLOAD_BYTES_MAX: usize = 7999;
const CHANNELS_MAX: usize = 1000;
/// Per transaction.
const SIGNALS_MAX: u64 = 100_000;

/// A message from `NOTIFY`.
#[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Notification {
    /// The sender's `pg_backend_pid()`.
    pub process_id: i32,
    /// The channel's name.
    pub channel: String,
    /// The text, which may be empty.
    pub payload: String,
}

/// A command that takes effect at commit.
pub(crate) enum Signal {
    Notify(
        Notification,
        #[expect(dead_code, reason = "it reserves the payload's memory")] sql_types::Budget,
    ),
    Listen(String),
    /// Without a name, from every channel.
    Unlisten(Option<String>),
}

#[derive(Default, Serialize, Deserialize)]
struct Head {
    first: u64,
    next: u64,
    /// An earlier value of `next`, and its time.
    checkpoint: (u64, i64),
}

/// The listening sessions of one database in this process.
#[derive(Default)]
pub(crate) struct Listeners {
    /// By process ID.
    sessions: Mutex<HashMap<i32, (Events, BTreeSet<String>)>>,
    /// The next entry to deliver, while the log is being polled.
    position: tokio::sync::Mutex<Option<u64>>,
}

fn head_key() -> Bytes {
    layout::key(layout::NOTIFICATIONS, []).into()
}

fn entry_key(number: u64) -> Bytes {
    layout::key(layout::NOTIFICATIONS, [&Datum::Int(number as i64)]).into()
}

fn decode_head(value: Option<&Bytes>) -> Result<Head> {
    value.map_or(Ok(Head::default()), |value| layout::decode_record(value))
}

impl Context {
    pub(crate) fn send_notification(&self, channel: &str, payload: &str) -> Result<()> {
        ensure!(
            (1..64).contains(&channel.len()),
            INVALID_PARAMETER_VALUE,
            "a channel name must have between 1 and 63 bytes"
        );
        ensure!(
            payload.len() <= PAYLOAD_BYTES_MAX,
            INVALID_PARAMETER_VALUE,
            "payload string too long"
        );
        ensure!(
            self.session().user.can_write,
            READ_ONLY_SQL_TRANSACTION,
            "cannot execute NOTIFY as a read-only user"
        );
        let mut budget = self.session().memory.budget();
        budget.charge_bytes(size_of::<Signal>() + channel.len() + payload.len())?;
        self.signal_at_commit(Signal::Notify(
            Notification {
                process_id: self.session().process_id,
                channel: channel.to_owned(),
                payload: payload.to_owned(),
            },
            budget,
        ))
    }

    pub(crate) fn signal_at_commit(&self, signal: Signal) -> Result<()> {
        let signals = &mut self.session().variables().signals;
        ensure!(
            (signals.len() as u64) < SIGNALS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "a transaction can send at most {SIGNALS_MAX} notifications"
        );
        signals.push(signal);
        Ok(())
    }

    pub(crate) fn listening_channels(&self) -> BTreeSet<String> {
        lock(&self.session().database.listeners.sessions)
            .get(&self.session().process_id)
            .map(|(_, channels)| channels.clone())
            .unwrap_or_default()
    }

    /// Writes the notifications just before the commit, and returns the channels to listen on after
    /// it.
    pub(crate) async fn write_signals(&self, signals: &[Signal]) -> Result<BTreeSet<String>> {
        let mut channels = self.listening_channels();
        let mut sent = Vec::new();
        let mut seen = HashSet::new();
        for signal in signals {
            match signal {
                Signal::Notify(notification, _) => {
                    sent.extend(seen.insert(notification).then_some(notification))
                }
                Signal::Listen(channel) => _ = channels.insert(channel.clone()),
                Signal::Unlisten(name) => {
                    channels.retain(|channel| name.as_ref().is_some_and(|name| name != channel))
                }
            }
        }
        ensure!(
            channels.len() <= CHANNELS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "a session can listen on at most {CHANNELS_MAX} channels"
        );
        if !channels.is_empty() {
            self.session().start_listening().await?;
        }
        if sent.is_empty() {
            return Ok(channels);
        }
        let transaction = self.transaction();
        let mut head = decode_head(
            transaction
                .lock_keys(&[head_key()], LockMode::Update, LockWait::Block)
                .await?[0]
                .value
                .as_ref(),
        )?;
        if sql_types::now() - head.checkpoint.1 > RETENTION_MICROS {
            let end = head.checkpoint.0.min(head.first + 2 * SIGNALS_MAX);
            (std::mem::replace(&mut head.first, end)..end)
                .try_for_each(|number| transaction.delete(entry_key(number)))?;
            head.checkpoint = if end == head.checkpoint.0 {
                (head.next, sql_types::now())
            } else {
                head.checkpoint
            };
        }
        for notification in sent {
            transaction.put(entry_key(head.next), layout::encode_record(notification)?)?;
            head.next += 1;
        }
        transaction
            .put(head_key(), layout::encode_record(&head)?)
            .map(|()| channels)
    }
}

impl SessionState {
    /// Makes sure that the log is polled, and that everything before this point has been delivered.
    async fn start_listening(&self) -> Result<()> {
        lock(&self.database.listeners.sessions)
            .entry(self.process_id)
            .or_insert_with(|| (self.events.clone(), BTreeSet::new()));
        let mut position = self.database.listeners.position.lock().await;
        let next = self.database.deliver(*position).await?;
        if position.replace(next).is_none() {
            tokio::spawn(poll(Arc::downgrade(&self.database)));
        }
        Ok(())
    }

    /// Applies the committed channels. A session receives its own notifications before its commit
    /// returns.
    pub(crate) async fn listen_on(&self, channels: BTreeSet<String>) {
        let listeners = &self.database.listeners;
        if channels.is_empty() {
            lock(&listeners.sessions).remove(&self.process_id);
        } else {
            lock(&listeners.sessions).insert(self.process_id, (self.events.clone(), channels));
            self.database
                .catch_up(&mut *listeners.position.lock().await)
                .await;
        }
    }
}

impl OpenDatabase {
    /// After a failure, the next poll tries again.
    async fn catch_up(&self, position: &mut Option<u64>) {
        if position.is_some()
            && let Ok(next) = self.deliver(*position).await
        {
            *position = Some(next);
        }
    }

    /// Delivers the entries from `position` on, all or none, and returns the next position.
    async fn deliver(&self, position: Option<u64>) -> Result<u64> {
        let transaction = self.store.begin(Isolation::RepeatableRead);
        let head = decode_head(transaction.get(&[head_key()], View::Statement).await?[0].as_ref())?;
        let position = position.unwrap_or(head.next);
        if !(head.first..=head.next).contains(&position) {
            lock(&self.listeners.sessions)
                .values()
                .for_each(|(events, _)| events.end("it has missed notifications"));
            return Ok(head.next);
        }
        let mut scan = transaction.scan(
            KeyRange {
                start: entry_key(position),
                end: entry_key(head.next),
            },
            ScanOptions::default(),
        );
        let mut wanted = Vec::new();
        while let Some(page) = scan.next_page().await? {
            let page = page
                .iter()
                .map(|(_, value)| layout::decode_record::<Notification>(value))
                .collect::<Result<Vec<_>>>()?;
            let sessions = lock(&self.listeners.sessions);
            wanted.extend(
                page.into_iter()
                    .filter(|sent| {
                        sessions
                            .values()
                            .any(|(_, channels)| channels.contains(&sent.channel))
                    })
                    .map(Arc::new),
            );
        }
        for (events, channels) in lock(&self.listeners.sessions).values() {
            wanted
                .iter()
                .filter(|sent| channels.contains(&sent.channel))
                .for_each(|sent| events.push(sent.clone()));
        }
        Ok(head.next)
    }
}

async fn poll(database: Weak<OpenDatabase>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(database) = database.upgrade() else {
            return;
        };
        let mut position = database.listeners.position.lock().await;
        if lock(&database.listeners.sessions).is_empty() {
            *position = None;
            return;
        }
        database.catch_up(&mut position).await;
    }
}
