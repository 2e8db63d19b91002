//! The notifications that depend on the state before a command: `overwritten`, `type_changed`, and
//! the hash fields that an event concerns. They are found by comparing that state with the one
//! after it, so they cost nothing unless their classes are enabled.

use super::keyspace_events::{KeyspaceEvent, KeyspaceEvents};
use base::request::Job;
use shards::command::changes::other_db;
use shards::command::{Category, Command, Flags, keys_of};
use shards::events::Classes;
use shards::modified_keys::ExpiredField;
use shards::number::parse_u64;
use shards::{Db, Deadline, Shard};
use std::collections::HashMap;
use wire::Args;

/// The events of commands that replace a whole value.
const REPLACING: [&str; 14] = [
    "copy_to",
    "georadiusstore",
    "geosearchstore",
    "rename_to",
    "restore",
    "sdiffstore",
    "set",
    "sinterstore",
    "sortstore",
    "sunionstore",
    "zdiffstore",
    "zinterstore",
    "zrangestore",
    "zunionstore",
];

/// Whether a field exists, and its expiry time.
type FieldState = Option<Option<Deadline>>;

/// What a write command's keys held before it.
pub(crate) struct Before<'a> {
    /// The number of events that were pending.
    pending: usize,
    /// Of the keys that existed.
    types: HashMap<(Db, &'a [u8]), &'static str>,
    /// The fields that a hash command names.
    fields: Vec<(&'a [u8], FieldState)>,
}

impl KeyspaceEvents {
    #[inline]
    pub(crate) fn needs_details(&self) -> bool {
        self.classes().has(Classes::DETAILED)
    }

    /// Call for each key that the scratch shard gets, which may be a placeholder there.
    pub(crate) fn note_original(&mut self, db: Db, key: &[u8], type_name: &'static str) {
        if self.needs_details() {
            self.original_types.insert((db, key.into()), type_name);
        }
    }

    pub(crate) fn forget_originals(&mut self) {
        self.original_types.clear();
    }

    #[cold]
    pub(crate) fn before<'a>(&self, shard: &Shard, job: &Job<'a>, command: &Command) -> Before<'a> {
        let other = other_db(command, job.args).filter(|db| db.0 < shard.db_count());
        let mut types = HashMap::new();
        for name in keys_of(command, job.args).map(|index| job.args.get(index)) {
            for db in [job.db].into_iter().chain(other) {
                let original = self.original_types.get(&(db, name.into())).copied();
                let found = original.or_else(|| shard.type_name(db, &shard.key(name), job.now));
                types.extend(found.map(|kind| ((db, name), kind)));
            }
        }
        let state = |name| (name, shard.field_deadline(job.db, &job.key, name, job.now));
        Before {
            pending: self.pending(),
            types,
            fields: named_fields(command, job.args)
                .into_iter()
                .map(state)
                .collect(),
        }
    }

    /// Completes the events of the command that has just run.
    #[cold]
    pub(crate) fn add_details(&mut self, shard: &Shard, job: &Job<'_>, before: Before<'_>) {
        let classes = self.classes();
        for mut event in self.split_off(before.pending) {
            let old_type = before.types.get(&(event.db, &*event.key));
            let old_type = old_type.filter(|_| REPLACING.contains(&event.name));
            let new_type = match event.name {
                "copy_to" | "rename_to" => before.types.get(&(job.db, job.args.get(1))).copied(),
                _ => shard.type_name(event.db, &shard.key(&event.key), job.now),
            };
            let details = [
                (Classes::OVERWRITTEN, "overwritten", old_type.is_some()),
                (
                    Classes::TYPE_CHANGED,
                    "type_changed",
                    old_type.is_some_and(|old| Some(*old) != new_type),
                ),
            ];
            for (class, name, _) in details.into_iter().filter(|(.., applies)| *applies) {
                self.push_own(KeyspaceEvent {
                    class,
                    name,
                    ..event.clone()
                });
            }
            if event.class == Classes::HASH && classes.has(Classes::WITH_FIELDS) {
                for (field, old) in &before.fields {
                    let new = shard.field_deadline(job.db, &job.key, field, job.now);
                    if concerns(event.name, *old, new) {
                        event.fields.push((*field).into());
                    }
                }
            }
            self.push_own(event);
        }
    }
}

/// Gives each `hexpired` event the fields of its key.
pub(crate) fn add_expired_fields(events: &mut [KeyspaceEvent], expired: Vec<ExpiredField>) {
    let mut by_key: HashMap<_, Vec<_>> = HashMap::new();
    for (db, key, field) in expired {
        by_key.entry((db, key)).or_default().push(field);
    }
    for event in events.iter_mut().filter(|event| event.name == "hexpired") {
        let fields = by_key.remove(&(event.db, event.key.clone()));
        event.fields = fields.unwrap_or_default();
    }
}

fn concerns(event: &str, old: FieldState, new: FieldState) -> bool {
    match event {
        "hdel" => old.is_some() && new.is_none(),
        "hexpire" => matches!(new, Some(Some(_))) && new != old,
        "hpersist" => matches!(old, Some(Some(_))) && new == Some(None),
        "hexpired" => false,
        _ => true,
    }
}

fn named_fields<'a>(command: &Command, args: Args<'a>) -> Vec<&'a [u8]> {
    if !command.categories_own.has(Category::Hash) {
        return Vec::new();
    }
    let may_have_values = command.flags.has(Flags::DENYOOM);
    let step = |has_values: bool| 1 + usize::from(has_values);
    if command.element != 0 {
        let listed = args.iter_from(command.element.into());
        return listed.step_by(step(may_have_values)).collect();
    }
    // `FIELDS count`, then that many fields, or fields with their values.
    let is_keyword = |argument: &&[u8]| argument.eq_ignore_ascii_case(b"fields");
    let mut rest = args
        .iter_from(2)
        .skip_while(|argument| !is_keyword(argument));
    let count = rest.nth(1).and_then(parse_u64).unwrap_or(0) as usize;
    let listed: Vec<&[u8]> = rest.collect();
    let has_values = may_have_values && listed.len() / 2 >= count;
    let fields = listed.into_iter().step_by(step(has_values));
    fields.take(count).collect()
}

/// The channels and messages of an event that has fields.
pub(super) fn field_notifications(event: &KeyspaceEvent, classes: Classes) -> Vec<[Vec<u8>; 2]> {
    let mut notifications = Vec::new();
    if event.fields.is_empty() {
        return notifications;
    }
    let name = event.name.as_bytes();
    let key = &*event.key;
    let sized = |text: &[u8]| [format!("{}:", text.len()).as_bytes(), text].concat();
    let fields = Vec::from_iter(event.fields.iter().map(|field| sized(field))).join(&b',');
    let mut add = |class, kind: &str, subject: &[&[u8]], message: &[&[u8]]| {
        if classes.has(class) {
            let prefix = format!("__subkey{kind}@{}__:", event.db.0).into_bytes();
            notifications.push([[prefix, subject.concat()].concat(), message.concat()]);
        }
    };
    add(
        Classes::FIELDS_BY_KEY,
        "space",
        &[key],
        &[name, b"|", &fields],
    );
    add(
        Classes::FIELDS_BY_EVENT,
        "event",
        &[name],
        &[&sized(key), b"|", &fields],
    );
    // A line break ends the key in this channel's name.
    for field in event.fields.iter().filter(|_| !key.contains(&b'\n')) {
        add(
            Classes::BY_FIELD,
            "spaceitem",
            &[key, b"\n", field],
            &[name],
        );
    }
    add(
        Classes::FIELDS_BY_EVENT_AND_KEY,
        "spaceevent",
        &[name, b"|", key],
        &[&fields],
    );
    notifications
}
