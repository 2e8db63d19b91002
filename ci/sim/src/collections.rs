//! Reference model and workload for lists, sets, hashes and sorted sets. Streams are in
//! [`streams`].
//!
//! A value is one line of text: its type, then its elements, each after a space. List elements keep
//! their order. Others are sorted bytewise, each followed by its value or score. Two collections
//! are therefore equal exactly when their texts are.

use crate::history::State;
use crate::streams;
use netio::sim::Rng;
use shards::{Db, Shard};
use std::collections::BTreeMap;

/// Keys per type. A command only names keys of its own type.
const KEYS: u64 = 2;
/// Size range of the occasional bulk insert, large enough that a shard serializes the collection in
/// several chunks.
const MANY: u64 = 400;
/// Maximum age, in generated values, of an element that a command refers to. Some of those elements
/// still exist.
const AGE_MAX: u64 = 400;

/// Generates a random collection command.
pub fn generate(rng: &mut Rng, next_value: &mut u64) -> Vec<String> {
    if rng.one_in(4) {
        return streams::generate(rng, next_value);
    }
    let count = if rng.one_in(5) {
        100 + rng.below(MANY)
    } else {
        1 + rng.below(3)
    };
    let known = format!("e{}", next_value.saturating_sub(rng.below(AGE_MAX)));
    let mut new = |each: &dyn Fn(u64) -> String| {
        let from = *next_value + 1;
        *next_value += count;
        (from..=*next_value).map(each).collect::<Vec<_>>().join(" ")
    };
    let key = rng.below(KEYS);
    let other = rng.below(KEYS);
    let number = rng.below(50);
    let kind = ["list", "set", "hash", "sorted"][rng.below(4) as usize];
    let line = match rng.below(24) {
        0..3 => format!("RPUSH list{key} {}", new(&|number| format!("e{number}"))),
        3 => format!("LPUSH list{key} {}", new(&|number| format!("e{number}"))),
        4 => format!("LPOP list{key}"),
        5 => format!("RPOP list{key}"),
        6 => format!("LTRIM list{key} {number} -{}", 1 + other * number),
        7 => format!("LREM list{key} 0 {known}"),
        8 => format!("LMOVE list{key} list{other} LEFT RIGHT"),
        9..11 => format!("SADD set{key} {}", new(&|number| format!("e{number}"))),
        11 => format!("SREM set{key} {known}"),
        12 => format!("SMOVE set{key} set{other} {known}"),
        13..15 => format!(
            "HSET hash{key} {}",
            new(&|number| format!("e{number} {number}"))
        ),
        15 => format!("HSET hash{key} {known} {number}"),
        16 => format!("HDEL hash{key} {known}"),
        17..19 => format!(
            "ZADD sorted{key} {}",
            new(&|number| format!("{} e{number}", number * 7 % 50))
        ),
        19 => format!("ZADD sorted{key} {number} {known}"),
        20 => format!("ZREM sorted{key} {known}"),
        21 => format!("RENAME {kind}{key} {kind}{other}"),
        22 => format!("COPY {kind}{key} {kind}{other}"),
        _ => format!("DEL {kind}{key}"),
    };
    line.split(' ').map(str::to_owned).collect()
}

/// Applies a collection command to the model and returns its reply, or `None` for any other
/// command.
pub(crate) fn apply(state: &mut State, db: u16, args: &[&str]) -> Option<String> {
    if let Some(reply) = streams::apply(state, db, args) {
        return Some(reply);
    }
    let name = *args.first()?;
    let key = *args.get(1)?;
    let db_key = (db, key.to_owned());
    let rest = &args[2..];
    let kind = match name {
        "RPUSH" | "LPUSH" | "LPOP" | "RPOP" | "LTRIM" | "LREM" | "LMOVE" => "list",
        "SADD" | "SREM" | "SMOVE" => "set",
        "HSET" | "HDEL" => "hash",
        "ZADD" | "ZREM" => "sorted",
        _ => return None,
    };
    if kind != "list" {
        let mut map = Map::of(state.get(&db_key));
        let before = map.0.len();
        let reply = match (name, rest) {
            ("SADD", members) => {
                members.iter().for_each(|member| map.put(member, ""));
                map.0.len() - before
            }
            ("HSET", pairs) => {
                pairs
                    .as_chunks::<2>()
                    .0
                    .iter()
                    .for_each(|[field, value]| map.put(field, value));
                map.0.len() - before
            }
            ("ZADD", pairs) => {
                pairs
                    .as_chunks::<2>()
                    .0
                    .iter()
                    .for_each(|[score, member]| map.put(member, score));
                map.0.len() - before
            }
            ("SMOVE", [other, member]) => {
                let is_member = map.0.contains_key(*member);
                if is_member && *other != key {
                    map.0.remove(*member);
                    let other = (db, (*other).to_owned());
                    let mut target = Map::of(state.get(&other));
                    target.put(member, "");
                    target.store(state, other, kind);
                }
                usize::from(is_member)
            }
            (_, members) => members
                .iter()
                .filter(|member| map.0.remove(**member).is_some())
                .count(),
        };
        map.store(state, db_key, kind);
        return Some(format!(":{reply}"));
    }
    let mut list: Vec<String> = elements(state.get(&db_key)).map(str::to_owned).collect();
    let reply = match (name, rest) {
        ("RPUSH", new) => {
            list.extend(new.iter().map(|element| (*element).to_owned()));
            format!(":{}", list.len())
        }
        ("LPUSH", new) => {
            list.splice(..0, new.iter().rev().map(|element| (*element).to_owned()));
            format!(":{}", list.len())
        }
        ("LTRIM", [start, stop]) => {
            let number = |text: &str| text.parse::<usize>().expect("a number");
            let end = (list.len() + 1).saturating_sub(number(&stop[1..]));
            list = list.into_iter().take(end).skip(number(start)).collect();
            "+OK".to_owned()
        }
        ("LREM", [_, element]) => {
            let before = list.len();
            list.retain(|other| other != element);
            format!(":{}", before - list.len())
        }
        _ if list.is_empty() => "nil".to_owned(),
        ("RPOP", _) => format!("\"{}\"", list.pop().expect("not empty")),
        ("LPOP", _) => format!("\"{}\"", list.remove(0)),
        ("LMOVE", [other, ..]) => {
            let element = list.remove(0);
            let reply = format!("\"{element}\"");
            if *other == key {
                list.push(element);
            } else {
                let other = (db, (*other).to_owned());
                let target = elements(state.get(&other))
                    .chain([element.as_str()])
                    .collect::<Vec<_>>()
                    .join(" ");
                state.insert(other, format!("{kind} {target}"));
            }
            reply
        }
        other => panic!("the model does not support {other:?}"),
    };
    if list.is_empty() {
        state.remove(&db_key);
    } else {
        state.insert(db_key, format!("{kind} {}", list.join(" ")));
    }
    Some(reply)
}

/// Renders the shard's value for a non-string key in the model's text format.
pub fn render(shard: &Shard, db: Db, key: &[u8], now: u64) -> String {
    let mut kind = "";
    let mut list = Vec::new();
    let mut map = Map(BTreeMap::new());
    let mut stream = None;
    shard.remake(db, &shard.key(key), now, &mut |command| {
        if command[0] == b"RESTORE" {
            return stream = Some(streams::render(command[3]));
        }
        let args: Vec<&str> = command
            .iter()
            .map(|word| std::str::from_utf8(word).expect("text"))
            .collect();
        let pairs = || args[2..].as_chunks::<2>().0.iter();
        match args[0] {
            "RPUSH" => {
                kind = "list";
                list.extend(args[2..].iter().map(|element| (*element).to_owned()));
            }
            "SADD" => {
                kind = "set";
                args[2..].iter().for_each(|member| map.put(member, ""));
            }
            "HSET" => {
                kind = "hash";
                pairs().for_each(|[field, value]| map.put(field, value));
            }
            "ZADD" => {
                kind = "sorted";
                pairs().for_each(|[score, member]| map.put(member, score));
            }
            _ => {}
        }
    });
    if let Some(stream) = stream {
        return stream;
    }
    if kind == "list" {
        format!("{kind} {}", list.join(" "))
    } else {
        map.text(kind)
    }
}

fn elements(value: Option<&String>) -> impl Iterator<Item = &str> {
    value.into_iter().flat_map(|value| value.split(' ').skip(1))
}

/// Maps each member to its value or score. Set members map to an empty string.
struct Map(BTreeMap<String, String>);

impl Map {
    fn of(value: Option<&String>) -> Map {
        let mut map = Map(BTreeMap::new());
        elements(value).for_each(|element| {
            let (member, data) = element.split_once('=').expect("a member");
            map.put(member, data);
        });
        map
    }

    fn put(&mut self, member: &str, data: &str) {
        self.0.insert(member.to_owned(), data.to_owned());
    }

    fn text(&self, kind: &str) -> String {
        self.0.iter().fold(kind.to_owned(), |text, (member, data)| {
            text + " " + member + "=" + data
        })
    }

    /// Writes the collection to `state`, or deletes the key if the collection is empty.
    fn store(&self, state: &mut State, db_key: (u16, String), kind: &str) {
        if self.0.is_empty() {
            state.remove(&db_key);
        } else {
            state.insert(db_key, self.text(kind));
        }
    }
}
