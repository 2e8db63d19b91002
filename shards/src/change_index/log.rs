//! What the index has changed, until the engine has put it in the WAL.

use super::{Content, Element};
use crate::key::{Db, Key, KeySeed, PartitionId};
use crate::storage::record::{Deadline, Kind};
use std::collections::BTreeSet;
use std::ops::Range;
use store::StoreId;
use wire::{Args, Span};

/// The capacity retained between commands.
const RETAINED_BYTES_MAX: usize = 64 << 10;

/// A change that the index has made.
pub enum Logged<'a> {
    /// It wrote or deleted a key.
    Key(Db, Key<'a>),
    /// It changed an element or the expiry time of a key, as a command would have.
    Command(Db, Key<'a>, &'a LoggedCommand),
    /// It changed a store.
    Store(&'a StoreId, PartitionId, &'a [u8]),
}

/// A change of a key that is logged without its whole value.
pub(super) enum Edit {
    Expiry(Option<Deadline>),
    Element(Element, Option<Content>),
}

/// What the index itself has done to keys.
#[derive(Default)]
pub(super) struct KeyWrites {
    pub(super) whole: Vec<Box<[u8]>>,
    pub(super) edits: Vec<(Box<[u8]>, Edit)>,
}

/// A command that repeats an edit. Its first argument is the key.
pub struct LoggedCommand {
    /// The type of the key if it changes an element.
    pub kind: Option<Kind>,
    /// The name of its keyspace event.
    pub event: &'static str,
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

#[derive(Default)]
pub(super) struct Log {
    commands: Vec<(Db, LoggedCommand)>,
    keys: Vec<(Db, Box<[u8]>)>,
    /// Each with its part of `effects`.
    stores: Vec<(StoreId, PartitionId, Range<usize>)>,
    effects: Vec<u8>,
}

impl LoggedCommand {
    fn new<'a>(
        kind: Option<Kind>,
        event: &'static str,
        args: impl Iterator<Item = &'a [u8]>,
    ) -> LoggedCommand {
        let mut bytes = Vec::new();
        let mut spans = Vec::new();
        for arg in args {
            spans.push(Span {
                start: bytes.len() as u32,
                len: arg.len() as u32,
            });
            bytes.extend_from_slice(arg);
        }
        LoggedCommand {
            kind,
            event,
            bytes,
            spans,
        }
    }

    pub fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }
}

impl Log {
    pub(super) fn push_keys(&mut self, db: Db, writes: KeyWrites) {
        if !writes.edits.is_empty() {
            // These are logged with their final values, which include the edits.
            let whole: BTreeSet<&Box<[u8]>> = writes.whole.iter().collect();
            for (key, edit) in writes.edits.iter().filter(|(key, _)| !whole.contains(key)) {
                self.push_edit(db, key, edit);
            }
        }
        for key in writes.whole {
            self.keys.push((db, key));
        }
    }

    fn push_edit(&mut self, db: Db, key: &[u8], edit: &Edit) {
        let mut push = |kind, event, name: &str, rest: &[&[u8]]| {
            let args = [name.as_bytes(), key].into_iter().chain(rest.to_vec());
            self.commands
                .push((db, LoggedCommand::new(kind, event, args)));
        };
        let (Element { kind, name }, content) = match edit {
            Edit::Expiry(None) => return push(None, "persist", "PERSIST", &[]),
            Edit::Expiry(Some(at)) => {
                return push(None, "expire", "PEXPIREAT", &[at.0.to_string().as_bytes()]);
            }
            Edit::Element(element, content) => (element, content),
        };
        let of = Some(*kind);
        match content {
            None if *kind == Kind::Hash => push(of, "hdel", "HDEL", &[name]),
            None if *kind == Kind::Set => push(of, "srem", "SREM", &[name]),
            None => push(of, "zrem", "ZREM", &[name]),
            Some(Content::Member) => push(of, "sadd", "SADD", &[name]),
            Some(Content::Score(score)) => {
                push(of, "zadd", "ZADD", &[format!("{score:e}").as_bytes(), name]);
            }
            Some(Content::Field(value, deadline)) => {
                push(of, "hset", "HSET", &[name, value]);
                if let Some(at) = deadline.map(|at| at.0.to_string()) {
                    let rest: [&[u8]; 4] = [at.as_bytes(), b"FIELDS", b"1", name];
                    push(of, "hexpire", "HPEXPIREAT", &rest);
                }
            }
        }
    }

    /// Adds the effects that `commit` appends, if there are any.
    pub(super) fn push_store(
        &mut self,
        store: StoreId,
        partition: PartitionId,
        commit: impl FnOnce(&StoreId, &mut Vec<u8>),
    ) {
        let start = self.effects.len();
        commit(&store, &mut self.effects);
        if self.effects.len() > start {
            self.stores
                .push((store, partition, start..self.effects.len()));
        }
    }

    pub(super) fn iter<'a>(&'a self, key_seed: &'a KeySeed) -> impl Iterator<Item = Logged<'a>> {
        let keys = self
            .keys
            .iter()
            .map(|(db, key)| Logged::Key(*db, Key::new(key, key_seed)));
        let stores = self.stores.iter().map(|(id, partition, effects)| {
            Logged::Store(id, *partition, &self.effects[effects.clone()])
        });
        let commands = self.commands.iter().map(|(db, command)| {
            Logged::Command(*db, Key::new(command.args().get(1), key_seed), command)
        });
        commands.chain(keys).chain(stores)
    }

    pub(super) fn clear(&mut self) {
        self.commands.clear();
        self.keys.clear();
        self.stores.clear();
        self.effects.clear();
        self.effects.shrink_to(RETAINED_BYTES_MAX);
    }
}
