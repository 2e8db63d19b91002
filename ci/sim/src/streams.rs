//! Reference model and workload for streams and consumer groups.
//!
//! A stream's text has one token per entry, `e:ID:VALUE`. Each group follows as `g:GROUP:LAST`,
//! with its consumers, `c:GROUP:CONSUMER`, and its pending entries, `p:GROUP:ID:CONSUMER:COUNT`,
//! all in sorted order. Only the first number of an entry ID is stored.

use crate::history::State;
use netio::sim::Rng;
use shards::EntryId;
use shards::rdb::decode;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum age, in generated values, of an entry that a command refers to.
const AGE_MAX: u64 = 60;
/// A few values of this length make a shard serialize the stream in several chunks.
const LONG_BYTES: u64 = 40_000;

/// Generates a random stream command.
pub(crate) fn generate(rng: &mut Rng, next_value: &mut u64) -> Vec<String> {
    let known = next_value.saturating_sub(rng.below(AGE_MAX)).max(1);
    let key = format!("stream{}", u8::from(rng.one_in(5)));
    let group = rng.below(2);
    let consumer = rng.below(3);
    let count = rng.below(12);
    let line = match rng.below(24) {
        0..8 => {
            *next_value += 1;
            let padding = if rng.one_in(5) {
                rng.below(LONG_BYTES) as usize
            } else {
                0
            };
            format!(
                "XADD {key} {next_value}-0 f v{next_value}{}",
                "x".repeat(padding)
            )
        }
        8 | 9 => format!("XDEL {key} {known}-0"),
        10 => format!("XTRIM {key} MAXLEN {count}"),
        11 | 12 => format!("XGROUP CREATE {key} g{group} 0 MKSTREAM"),
        13..17 => format!(
            "XREADGROUP GROUP g{group} c{consumer} COUNT {} STREAMS {key} >",
            1 + count
        ),
        17 | 18 => format!("XACK {key} g{group} {known}-0 {}-0", known + 1),
        19 => format!("XCLAIM {key} g{group} c{consumer} 0 {known}-0 JUSTID"),
        20 => format!("XGROUP DELCONSUMER {key} g{group} c{consumer}"),
        21 => format!("XGROUP DESTROY {key} g{group}"),
        22 => format!("RENAME {key} stream{}", rng.below(2)),
        _ if rng.one_in(2) => format!("DEL {key}"),
        _ => format!("COPY {key} stream{}", rng.below(2)),
    };
    line.split(' ').map(str::to_owned).collect()
}

/// Applies a stream command to the model and returns its reply, or `None` for any other command.
pub(crate) fn apply(state: &mut State, db: u16, args: &[&str]) -> Option<String> {
    let key = match args {
        ["XADD" | "XDEL" | "XTRIM" | "XACK" | "XCLAIM", key, ..]
        | ["XGROUP", _, key, ..]
        | ["XREADGROUP", .., key, _] => *key,
        _ => return None,
    };
    let db_key = (db, key.to_owned());
    let mut stream = state.get(&db_key).map(|text| StreamModel::of(text));
    let reply = match args {
        ["XADD", _, id, _, value] => {
            stream
                .get_or_insert_default()
                .entries
                .insert(number(id), (*value).to_owned());
            format!("\"{id}\"")
        }
        ["XGROUP", "CREATE", _, group, ..] => {
            let groups = &mut stream.get_or_insert_default().groups;
            if groups.contains_key(*group) {
                return Some("-BUSYGROUP Consumer Group name already exists".to_owned());
            }
            groups.insert((*group).to_owned(), Group::default());
            "+OK".to_owned()
        }
        _ => apply_to_existing(stream.as_mut(), key, args),
    };
    if let Some(stream) = stream {
        state.insert(db_key, stream.text());
    }
    Some(reply)
}

/// Applies a command that cannot create a stream.
fn apply_to_existing(stream: Option<&mut StreamModel>, key: &str, args: &[&str]) -> String {
    let Some(StreamModel { entries, groups }) = stream else {
        return match args {
            ["XGROUP", ..] => {
                "-ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you \
                 may want to use the MKSTREAM option to create an empty stream automatically."
                    .to_owned()
            }
            ["XREADGROUP", _, group, ..] => missing(key, group, " in XREADGROUP with GROUP option"),
            ["XCLAIM", _, group, ..] => missing(key, group, ""),
            _ => ":0".to_owned(),
        };
    };
    match args {
        ["XDEL", _, ids @ ..] => format!(
            ":{}",
            ids.iter()
                .filter(|id| entries.remove(&number(id)).is_some())
                .count()
        ),
        ["XTRIM", _, _, max_len] => {
            let trimmed = entries
                .len()
                .saturating_sub(max_len.parse().expect("a number"));
            (0..trimmed).for_each(|_| drop(entries.pop_first()));
            format!(":{trimmed}")
        }
        ["XGROUP", "DESTROY", _, group] => {
            format!(":{}", u8::from(groups.remove(*group).is_some()))
        }
        ["XGROUP", "DELCONSUMER", _, group, consumer] => {
            let Some(group_state) = groups.get_mut(*group) else {
                return format!("-NOGROUP No such consumer group '{group}' for key name '{key}'");
            };
            let before = group_state.pending.len();
            group_state.consumers.remove(*consumer);
            group_state
                .pending
                .retain(|_, (owner, _)| owner != consumer);
            format!(":{}", before - group_state.pending.len())
        }
        ["XACK", _, group, ids @ ..] => {
            let Some(group_state) = groups.get_mut(*group) else {
                return ":0".to_owned();
            };
            format!(
                ":{}",
                ids.iter()
                    .filter(|id| group_state.pending.remove(&number(id)).is_some())
                    .count()
            )
        }
        ["XREADGROUP", _, group, consumer, _, count, ..] => {
            let Some(group_state) = groups.get_mut(*group) else {
                return missing(key, group, " in XREADGROUP with GROUP option");
            };
            group_state.consumers.insert((*consumer).to_owned());
            let new = entries
                .range(group_state.last + 1..)
                .take(count.parse().expect("a number"));
            let delivered: Vec<String> = new
                .map(|(id, value)| {
                    group_state.last = *id;
                    group_state.pending.insert(*id, ((*consumer).to_owned(), 1));
                    format!("[\"{id}-0\" [\"f\" \"{value}\"]]")
                })
                .collect();
            if delivered.is_empty() {
                "nil[]".to_owned()
            } else {
                format!("[[\"{key}\" [{}]]]", delivered.join(" "))
            }
        }
        ["XCLAIM", _, group, consumer, _, id, _] => {
            let Some(group_state) = groups.get_mut(*group) else {
                return missing(key, group, "");
            };
            group_state.consumers.insert((*consumer).to_owned());
            if !entries.contains_key(&number(id)) {
                group_state.pending.remove(&number(id));
            }
            match group_state.pending.get_mut(&number(id)) {
                Some((owner, _)) => {
                    *owner = (*consumer).to_owned();
                    format!("[\"{id}\"]")
                }
                None => "[]".to_owned(),
            }
        }
        other => panic!("the model does not support {other:?}"),
    }
}

fn missing(key: &str, group: &str, why: &str) -> String {
    format!("-NOGROUP No such key '{key}' or consumer group '{group}'{why}")
}

/// Renders a stream's `RESTORE` payload in the model's text format.
pub(crate) fn render(payload: &[u8]) -> String {
    let decoded = decode(payload).expect("a payload");
    let mut model = StreamModel::default();
    let stream = decoded.collection().expect("a stream");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
    stream.visit_entries(&mut |id, fields| {
        model
            .entries
            .insert(id.ms, fields.map(|(_, value)| text(value)).collect());
    });
    stream.visit_groups(&mut |name, last, consumers| {
        let mut group = Group {
            last: last.ms,
            ..Group::default()
        };
        for (consumer, pending) in consumers {
            group.consumers.insert(text(consumer));
            let pending = pending
                .iter()
                .map(|(id, count): &(EntryId, u32)| (id.ms, (text(consumer), *count)));
            group.pending.extend(pending);
        }
        model.groups.insert(text(name), group);
    });
    model.text()
}

fn number(id: &str) -> u64 {
    id.split('-')
        .next()
        .and_then(|ms| ms.parse().ok())
        .expect("an entry ID")
}

#[derive(Default)]
struct StreamModel {
    entries: BTreeMap<u64, String>,
    groups: BTreeMap<String, Group>,
}

#[derive(Default)]
struct Group {
    last: u64,
    consumers: BTreeSet<String>,
    /// The consumer and delivery count of each pending entry.
    pending: BTreeMap<u64, (String, u32)>,
}

impl StreamModel {
    fn of(text: &str) -> StreamModel {
        let mut model = StreamModel::default();
        for token in text.split(' ').skip(1) {
            let parts: Vec<&str> = token.split(':').collect();
            let mut group = |name: &str, change: &dyn Fn(&mut Group)| {
                change(model.groups.entry(name.to_owned()).or_default())
            };
            match parts.as_slice() {
                ["e", id, value] => drop(model.entries.insert(number(id), (*value).to_owned())),
                ["g", name, last] => group(name, &|group| group.last = number(last)),
                ["c", name, consumer] => group(name, &|group| {
                    group.consumers.extend([(*consumer).to_owned()])
                }),
                ["p", name, id, consumer, count] => group(name, &|group| {
                    group.pending.insert(
                        number(id),
                        ((*consumer).to_owned(), count.parse().expect("a number")),
                    );
                }),
                other => panic!("invalid stream token: {other:?}"),
            }
        }
        model
    }

    fn text(&self) -> String {
        let mut tokens = vec!["stream".to_owned()];
        tokens.extend(
            self.entries
                .iter()
                .map(|(id, value)| format!("e:{id}:{value}")),
        );
        for (name, group) in &self.groups {
            tokens.push(format!("g:{name}:{}", group.last));
            tokens.extend(
                group
                    .consumers
                    .iter()
                    .map(|consumer| format!("c:{name}:{consumer}")),
            );
            tokens.extend(
                group
                    .pending
                    .iter()
                    .map(|(id, (consumer, count))| format!("p:{name}:{id}:{consumer}:{count}")),
            );
        }
        tokens.join(" ")
    }
}
