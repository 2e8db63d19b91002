//! Keyspace notification events, with the names that Redis uses.
//!
//! Commands do not emit events themselves. Events are derived from the modified keys (see
//! [`crate::modified_keys`]) and the `Events` in the command's table row, so they cost nothing when
//! notifications are off.

use crate::command::properties::Transfer;
use crate::command::{Command, Spread, keys_of};
use crate::key::Db;
use crate::modified_keys::{Fate, Touch};
use std::fmt;
use wire::Args;

/// A bit set of event classes and of the channels on which they are published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(u32);

macro_rules! classes {
    ($($(#[$doc:meta])* $name:ident = $bit:literal, $letter:literal;)*) => {
        impl Classes {
            $($(#[$doc])* pub const $name: Classes = Classes(1 << $bit);)*
            /// Each class with its letter, in the order in which Redis prints them.
            const LETTERS: &'static [(Classes, char)] = &[$((Classes::$name, $letter)),*];
        }
    };
}

classes! {
    /// Type-independent events: `del`, `expire`, `rename_from`.
    GENERIC = 0, 'g';
    /// Strings, bitmaps and HyperLogLogs.
    STRING = 1, '$';
    /// Lists.
    LIST = 2, 'l';
    /// Sets.
    SET = 3, 's';
    /// Hashes.
    HASH = 4, 'h';
    /// Sorted sets.
    SORTED_SET = 5, 'z';
    /// Expired keys.
    EXPIRED = 6, 'x';
    /// Evicted keys.
    EVICTED = 7, 'e';
    /// Streams.
    STREAM = 8, 't';
    /// Module events: those of extension types.
    MODULE = 9, 'd';
    /// New keys.
    NEW = 10, 'n';
    /// Keys whose value a command replaces as a whole.
    OVERWRITTEN = 14, 'o';
    /// Those of them that get a value of another type.
    TYPE_CHANGED = 15, 'c';
    /// Publish on `__keyspace@<db>__:<key>`.
    BY_KEY = 11, 'K';
    /// Publish on `__keyevent@<db>__:<event>`.
    BY_EVENT = 12, 'E';
    /// Reads of missing keys.
    MISSED = 13, 'm';
    /// Publish hash fields on `__subkeyspace@<db>__:<key>`.
    FIELDS_BY_KEY = 16, 'S';
    /// Publish hash fields on `__subkeyevent@<db>__:<event>`.
    FIELDS_BY_EVENT = 17, 'T';
    /// Publish on `__subkeyspaceitem@<db>__:<key>\n<field>`.
    BY_FIELD = 18, 'I';
    /// Publish hash fields on `__subkeyspaceevent@<db>__:<event>|<key>`.
    FIELDS_BY_EVENT_AND_KEY = 19, 'V';
}

impl Classes {
    /// What `A` stands for.
    const ALL: Classes = Classes(0x3ff);
    /// The channels that name hash fields.
    pub const WITH_FIELDS: Classes = Classes(0xf << 16);
    /// What needs the state of the keys before a command.
    pub const DETAILED: Classes =
        Classes(Classes::WITH_FIELDS.0 | Classes::OVERWRITTEN.0 | Classes::TYPE_CHANGED.0);

    /// Parses class letters; `None` if one is unknown.
    pub fn parse(text: &str) -> Option<Classes> {
        let mut classes = Classes(0);
        for letter in text.chars() {
            let class = Classes::LETTERS
                .iter()
                .find(|(_, known)| *known == letter)
                .map(|(class, _)| *class);
            classes.0 |= if letter == 'A' {
                Classes::ALL.0
            } else {
                class?.0
            };
        }
        Some(classes)
    }

    /// Whether any class in `other` is set.
    pub fn has(self, other: Classes) -> bool {
        self.0 & other.0 != 0
    }

    /// Whether at least one class and one channel are enabled.
    #[inline]
    pub fn tells(self) -> bool {
        let channels = Classes::BY_KEY.0 | Classes::BY_EVENT.0 | Classes::WITH_FIELDS.0;
        self.0 & channels != 0 && self.0 & !channels != 0
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.0 & Classes::ALL.0 == Classes::ALL.0;
        if all {
            f.write_str("A")?;
        }
        // When printing `A`, Redis omits `n`, although `A` does not include it.
        let hidden = if all {
            Classes::ALL.0 | Classes::NEW.0
        } else {
            0
        };
        Classes::LETTERS
            .iter()
            .filter(|(class, _)| self.has(*class) && class.0 & hidden == 0)
            .try_for_each(|(_, letter)| write!(f, "{letter}"))
    }
}

/// A keyspace event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event<'a> {
    /// The event's class.
    pub class: Classes,
    /// The event's name.
    pub name: &'static str,
    /// The key's database.
    pub db: Db,
    /// The key.
    pub key: &'a [u8],
}

/// The events that a command emits for each key that it changes. `new`, `del` and `xtrim` are added
/// for all commands, and so is `hdel` if an expiry time in the past deleted hash fields.
#[derive(Clone, Copy)]
pub(crate) enum Events {
    /// The command only deletes keys, or changes internal state such as a consumer group's read
    /// position.
    None,
    /// This event, unless the command deleted the key.
    Write(Classes, &'static str),
    /// This event, also if the command removed the last element and so deleted the key.
    Shrink(Classes, &'static str),
    /// Generic events for the key that loses its value, in place of `del`, and for the key that
    /// receives it.
    Move {
        from: &'static str,
        to: &'static str,
    },
    /// The events depend on the arguments or the key.
    Custom(fn(&mut KeyChange<'_>)),
}

/// A command's change to one key, for which it emits events.
pub(crate) struct KeyChange<'a> {
    command: &'a Command,
    pub(crate) args: Args<'a>,
    pub(crate) key: &'a [u8],
    pub(crate) fate: Fate,
    /// An expiry time in the past deleted hash fields.
    pub(crate) has_ended_fields: bool,
    sink: &'a mut dyn FnMut(Classes, &'static str),
}

impl KeyChange<'_> {
    /// Emits an event for the key.
    pub(crate) fn emit(&mut self, class: Classes, name: &'static str) {
        (self.sink)(class, name);
    }

    /// Emits an event, unless the command turned out to delete the key or its fields.
    pub(crate) fn emit_if_written(&mut self, class: Classes, name: &'static str) {
        if self.fate != Fate::Removed && !self.has_ended_fields {
            self.emit(class, name);
        }
    }

    /// The index of the argument after the command's last key.
    pub(crate) fn keys_end(&self) -> usize {
        keys_of(self.command, self.args)
            .last()
            .map_or(0, |last| last + 1)
    }

    fn emit_all(&mut self, events: Events) {
        let is_removed = self.fate == Fate::Removed;
        match events {
            Events::None => {}
            Events::Write(class, name) => self.emit_if_written(class, name),
            Events::Shrink(class, name) => self.emit(class, name),
            Events::Move { from, to } => {
                return self.emit(Classes::GENERIC, if is_removed { from } else { to });
            }
            Events::Custom(emit) => emit(self),
        }
        if self.has_ended_fields {
            self.emit(Classes::HASH, "hdel");
        }
        if is_removed {
            self.emit(Classes::GENERIC, "del");
        }
    }
}

/// The combined effect of a command on one key.
struct Outcome<'a> {
    db: Db,
    key: &'a [u8],
    is_new: bool,
    fate: Option<Fate>,
    is_trimmed: bool,
    has_ended_fields: bool,
}

/// Converts key changes to events. `by` is the command that made them, or `None` for expiry and
/// eviction.
pub fn name_touches<'a>(
    by: Option<(&Command, Args<'a>)>,
    touches: impl Iterator<Item = Touch<'a>>,
    mut emit: impl FnMut(Event<'a>),
) {
    /// A command touches one key several times in a row, or alternates between two or three.
    const LOOKBACK: usize = 4;
    let mut outcomes: Vec<Outcome<'_>> = Vec::new();
    for touch in touches {
        let Touch::Key(db, key, fate) = touch else {
            continue;
        };
        match fate {
            Fate::Expired => emit(Event {
                class: Classes::EXPIRED,
                name: "expired",
                db,
                key,
            }),
            Fate::FieldsExpired => emit(Event {
                class: Classes::HASH,
                name: "hexpired",
                db,
                key,
            }),
            Fate::Withered => {
                emit(Event {
                    class: Classes::HASH,
                    name: "hexpired",
                    db,
                    key,
                });
                emit(Event {
                    class: Classes::GENERIC,
                    name: "del",
                    db,
                    key,
                });
            }
            Fate::Evicted => emit(Event {
                class: Classes::EVICTED,
                name: "evicted",
                db,
                key,
            }),
            Fate::Joined => emit(Event {
                class: Classes::STREAM,
                name: "xgroup-createconsumer",
                db,
                key,
            }),
            Fate::Missed => emit(Event {
                class: Classes::MISSED,
                name: "keymiss",
                db,
                key,
            }),
            Fate::Made
            | Fate::Written
            | Fate::Kept
            | Fate::Trimmed
            | Fate::FieldsEnded
            | Fate::Removed => {
                let is_new = fate == Fate::Made;
                let is_trimmed = fate == Fate::Trimmed;
                let has_ended_fields = fate == Fate::FieldsEnded;
                let fate = (!is_new && !is_trimmed && !has_ended_fields).then_some(fate);
                match outcomes
                    .iter_mut()
                    .rev()
                    .take(LOOKBACK)
                    .find(|outcome| (outcome.db, outcome.key) == (db, key))
                {
                    Some(outcome) => {
                        outcome.is_new |= is_new;
                        outcome.is_trimmed |= is_trimmed;
                        outcome.has_ended_fields |= has_ended_fields;
                        outcome.fate = fate.or(outcome.fate);
                    }
                    None => outcomes.push(Outcome {
                        db,
                        key,
                        is_new,
                        fate,
                        is_trimmed,
                        has_ended_fields,
                    }),
                }
            }
        }
    }
    let Some((command, args)) = by else { return };
    let properties = &command.properties;
    outcomes.sort_by_key(|outcome| match properties.transfer {
        // Emit the source before the destination, whichever changed first.
        Transfer::Rename | Transfer::Member => outcome.key != args.get(1),
        Transfer::ToDatabase => outcome.fate != Some(Fate::Removed),
        // As in Redis, emit the push before the pop.
        _ => command.spread == Spread::Move && outcome.key != args.get(2),
    });
    for Outcome {
        db,
        key,
        is_new,
        fate,
        is_trimmed,
        has_ended_fields,
    } in outcomes
    {
        let mut event = |class, name| {
            emit(Event {
                class,
                name,
                db,
                key,
            })
        };
        if is_new {
            event(Classes::NEW, "new");
        }
        if let Some(fate) = fate {
            KeyChange {
                command,
                args,
                key,
                fate,
                has_ended_fields,
                sink: &mut event,
            }
            .emit_all(properties.events);
        }
        if is_trimmed {
            event(Classes::STREAM, "xtrim");
        }
    }
}

#[cfg(test)]
mod tests;
