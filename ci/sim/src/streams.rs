//! Streams as a plain map holds them, and what it answers to commands on them and on their groups.
//!
//! The text of one has a word for each entry, `e:ID:VALUE`, then for each group `g:GROUP:LAST`, its consumers, `c:GROUP:CONSUMER`, and what
//! is pending, `p:GROUP:ID:CONSUMER:COUNT`, all in order. Of identifiers the first number is enough.

use crate::history::State;
use netio::sim::Rng;
use shards::EntryId;
use shards::rdb::decode;
use std::collections::{BTreeMap, BTreeSet};

/// How old an entry may be that is asked for.
const AGE_MAX: u64 = 60;
/// A few values of this length, and a stream leaves its shard in parts.
const LONG_BYTES: u64 = 40_000;

/// What a client asks next of streams.
pub(crate) fn draw(chance: &mut Rng, value_next: &mut u64) -> Vec<String> {
    let known = value_next.saturating_sub(chance.below(AGE_MAX)).max(1);
    let key = format!("stream{}", u8::from(chance.one_in(5)));
    let (group, consumer, count) = (chance.below(2), chance.below(3), chance.below(12));
    let line = match chance.below(24) {
        0..8 => {
            *value_next += 1;
            let more = if chance.one_in(5) { chance.below(LONG_BYTES) as usize } else { 0 };
            format!("XADD {key} {value_next}-0 f v{value_next}{}", "x".repeat(more))
        }
        8 | 9 => format!("XDEL {key} {known}-0"),
        10 => format!("XTRIM {key} MAXLEN {count}"),
        11 | 12 => format!("XGROUP CREATE {key} g{group} 0 MKSTREAM"),
        13..17 => format!("XREADGROUP GROUP g{group} c{consumer} COUNT {} STREAMS {key} >", 1 + count),
        17 | 18 => format!("XACK {key} g{group} {known}-0 {}-0", known + 1),
        19 => format!("XCLAIM {key} g{group} c{consumer} 0 {known}-0 JUSTID"),
        20 => format!("XGROUP DELCONSUMER {key} g{group} c{consumer}"),
        21 => format!("XGROUP DESTROY {key} g{group}"),
        22 => format!("RENAME {key} stream{}", chance.below(2)),
        _ if chance.one_in(2) => format!("DEL {key}"),
        _ => format!("COPY {key} stream{}", chance.below(2)),
    };
    line.split(' ').map(str::to_owned).collect()
}

/// What a plain map answers to a command on a stream; `None` if it is another command.
pub(crate) fn apply(state: &mut State, db: u16, words: &[&str]) -> Option<String> {
    let key = match words {
        ["XADD" | "XDEL" | "XTRIM" | "XACK" | "XCLAIM", key, ..] | ["XGROUP", _, key, ..] | ["XREADGROUP", .., key, _] => *key,
        _ => return None,
    };
    let place = (db, key.to_owned());
    let mut stream = state.get(&place).map(|text| Plain::of(text));
    let reply = match words {
        ["XADD", _, id, _, value] => {
            stream.get_or_insert_default().entries.insert(number(id), (*value).to_owned());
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
        _ => answer(stream.as_mut(), key, words),
    };
    if let Some(stream) = stream {
        state.insert(place, stream.text());
    }
    Some(reply)
}

/// The same for those that make no stream.
fn answer(stream: Option<&mut Plain>, key: &str, words: &[&str]) -> String {
    let Some(Plain { entries, groups }) = stream else {
        return match words {
            ["XGROUP", ..] => {
                "-ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
                               option to create an empty stream automatically."
                    .to_owned()
            }
            ["XREADGROUP", _, group, ..] => missing(key, group, " in XREADGROUP with GROUP option"),
            ["XCLAIM", _, group, ..] => missing(key, group, ""),
            _ => ":0".to_owned(),
        };
    };
    match words {
        ["XDEL", _, ids @ ..] => format!(":{}", ids.iter().filter(|id| entries.remove(&number(id)).is_some()).count()),
        ["XTRIM", _, _, most] => {
            let going = entries.len().saturating_sub(most.parse().expect("a number"));
            (0..going).for_each(|_| drop(entries.pop_first()));
            format!(":{going}")
        }
        ["XGROUP", "DESTROY", _, group] => format!(":{}", u8::from(groups.remove(*group).is_some())),
        ["XGROUP", "DELCONSUMER", _, group, consumer] => {
            let Some(it) = groups.get_mut(*group) else {
                return format!("-NOGROUP No such consumer group '{group}' for key name '{key}'");
            };
            let before = it.pending.len();
            it.consumers.remove(*consumer);
            it.pending.retain(|_, (owner, _)| owner != consumer);
            format!(":{}", before - it.pending.len())
        }
        ["XACK", _, group, ids @ ..] => {
            let Some(it) = groups.get_mut(*group) else { return ":0".to_owned() };
            format!(":{}", ids.iter().filter(|id| it.pending.remove(&number(id)).is_some()).count())
        }
        ["XREADGROUP", _, group, consumer, _, count, ..] => {
            let Some(it) = groups.get_mut(*group) else { return missing(key, group, " in XREADGROUP with GROUP option") };
            it.consumers.insert((*consumer).to_owned());
            let new = entries.range(it.last + 1..).take(count.parse().expect("a number"));
            let given: Vec<String> = new
                .map(|(id, value)| {
                    it.last = *id;
                    it.pending.insert(*id, ((*consumer).to_owned(), 1));
                    format!("[\"{id}-0\" [\"f\" \"{value}\"]]")
                })
                .collect();
            if given.is_empty() { "nil[]".to_owned() } else { format!("[[\"{key}\" [{}]]]", given.join(" ")) }
        }
        ["XCLAIM", _, group, consumer, _, id, _] => {
            let Some(it) = groups.get_mut(*group) else { return missing(key, group, "") };
            it.consumers.insert((*consumer).to_owned());
            if !entries.contains_key(&number(id)) {
                it.pending.remove(&number(id));
            }
            match it.pending.get_mut(&number(id)) {
                Some((owner, _)) => {
                    *owner = (*consumer).to_owned();
                    format!("[\"{id}\"]")
                }
                None => "[]".to_owned(),
            }
        }
        other => panic!("the model does not know {other:?}"),
    }
}

fn missing(key: &str, group: &str, why: &str) -> String {
    format!("-NOGROUP No such key '{key}' or consumer group '{group}'{why}")
}

/// The text of a stream that a server gives as the payload of `RESTORE`.
pub(crate) fn shown(payload: &[u8]) -> String {
    let (decoded, mut plain) = (decode(payload).expect("a payload"), Plain::default());
    let stream = decoded.collection().expect("a stream");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
    stream.visit_entries(&mut |id, fields| {
        plain.entries.insert(id.ms, fields.map(|(_, value)| text(value)).collect());
    });
    stream.visit_groups(&mut |name, last, consumers| {
        let mut group = Group { last: last.ms, ..Group::default() };
        for (consumer, pending) in consumers {
            group.consumers.insert(text(consumer));
            let pending = pending.iter().map(|(id, count): &(EntryId, u32)| (id.ms, (text(consumer), *count)));
            group.pending.extend(pending);
        }
        plain.groups.insert(text(name), group);
    });
    plain.text()
}

fn number(id: &str) -> u64 {
    id.split('-').next().and_then(|ms| ms.parse().ok()).expect("an identifier")
}

#[derive(Default)]
struct Plain {
    entries: BTreeMap<u64, String>,
    groups: BTreeMap<String, Group>,
}

#[derive(Default)]
struct Group {
    last: u64,
    consumers: BTreeSet<String>,
    /// Whose an entry is, and how often it was given.
    pending: BTreeMap<u64, (String, u32)>,
}

impl Plain {
    fn of(text: &str) -> Plain {
        let mut plain = Plain::default();
        for word in text.split(' ').skip(1) {
            let parts: Vec<&str> = word.split(':').collect();
            let mut group = |name: &str, change: &dyn Fn(&mut Group)| change(plain.groups.entry(name.to_owned()).or_default());
            match parts.as_slice() {
                ["e", id, value] => drop(plain.entries.insert(number(id), (*value).to_owned())),
                ["g", name, last] => group(name, &|group| group.last = number(last)),
                ["c", name, consumer] => group(name, &|group| group.consumers.extend([(*consumer).to_owned()])),
                ["p", name, id, consumer, count] => group(name, &|group| {
                    group.pending.insert(number(id), ((*consumer).to_owned(), count.parse().expect("a number")));
                }),
                other => panic!("not a word of a stream: {other:?}"),
            }
        }
        plain
    }

    fn text(&self) -> String {
        let mut words = vec!["stream".to_owned()];
        words.extend(self.entries.iter().map(|(id, value)| format!("e:{id}:{value}")));
        for (name, group) in &self.groups {
            words.push(format!("g:{name}:{}", group.last));
            words.extend(group.consumers.iter().map(|consumer| format!("c:{name}:{consumer}")));
            words.extend(group.pending.iter().map(|(id, (consumer, count))| format!("p:{name}:{id}:{consumer}:{count}")));
        }
        words.join(" ")
    }
}
