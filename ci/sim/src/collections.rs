//! Lists, sets, hashes and sorted sets, and streams ([`streams`]), as a plain map holds them, and what it answers to commands on them.
//!
//! A value is one line of text: its kind, then its elements, a blank before each. Those of a list are in order, others by their
//! bytes, each followed by what belongs to it: so two collections are the same exactly if their texts are.

use crate::history::State;
use crate::streams;
use netio::sim::Rng;
use shards::{Db, Shard};
use std::collections::BTreeMap;

/// Keys of each kind; a command names its kind's.
const KEYS: u64 = 2;
/// Elements that are added at once now and then: more than leave a shard in one piece.
const MANY: u64 = 400;
/// How old an element may be that is asked for: some of them are still there.
const AGE_MAX: u64 = 400;

/// What a client asks next of collections.
pub(crate) fn draw(chance: &mut Rng, value_next: &mut u64) -> Vec<String> {
    if chance.one_in(4) {
        return streams::draw(chance, value_next);
    }
    let count = if chance.one_in(5) { 100 + chance.below(MANY) } else { 1 + chance.below(3) };
    let known = format!("e{}", value_next.saturating_sub(chance.below(AGE_MAX)));
    let mut new = |each: &dyn Fn(u64) -> String| {
        let from = *value_next + 1;
        *value_next += count;
        (from..=*value_next).map(each).collect::<Vec<_>>().join(" ")
    };
    let (key, other, number) = (chance.below(KEYS), chance.below(KEYS), chance.below(50));
    let kind = ["list", "set", "hash", "sorted"][chance.below(4) as usize];
    let line = match chance.below(24) {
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
        13..15 => format!("HSET hash{key} {}", new(&|number| format!("e{number} {number}"))),
        15 => format!("HSET hash{key} {known} {number}"),
        16 => format!("HDEL hash{key} {known}"),
        17..19 => format!("ZADD sorted{key} {}", new(&|number| format!("{} e{number}", number * 7 % 50))),
        19 => format!("ZADD sorted{key} {number} {known}"),
        20 => format!("ZREM sorted{key} {known}"),
        21 => format!("RENAME {kind}{key} {kind}{other}"),
        22 => format!("COPY {kind}{key} {kind}{other}"),
        _ => format!("DEL {kind}{key}"),
    };
    line.split(' ').map(str::to_owned).collect()
}

/// What a plain map answers to a command on a collection; `None` if it is another command.
pub(crate) fn apply(state: &mut State, db: u16, words: &[&str]) -> Option<String> {
    if let Some(reply) = streams::apply(state, db, words) {
        return Some(reply);
    }
    let (name, key) = (*words.first()?, *words.get(1)?);
    let place = (db, key.to_owned());
    let rest = &words[2..];
    let kind = match name {
        "RPUSH" | "LPUSH" | "LPOP" | "RPOP" | "LTRIM" | "LREM" | "LMOVE" => "list",
        "SADD" | "SREM" | "SMOVE" => "set",
        "HSET" | "HDEL" => "hash",
        "ZADD" | "ZREM" => "sorted",
        _ => return None,
    };
    if kind != "list" {
        let mut map = Map::of(state.get(&place));
        let before = map.0.len();
        let reply = match (name, rest) {
            ("SADD", members) => {
                members.iter().for_each(|member| map.put(member, ""));
                map.0.len() - before
            }
            ("HSET", pairs) => {
                pairs.chunks_exact(2).for_each(|pair| map.put(pair[0], pair[1]));
                map.0.len() - before
            }
            ("ZADD", pairs) => {
                pairs.chunks_exact(2).for_each(|pair| map.put(pair[1], pair[0]));
                map.0.len() - before
            }
            ("SMOVE", [other, member]) => {
                let is_there = map.0.contains_key(*member);
                if is_there && *other != key {
                    map.0.remove(*member);
                    let other = (db, (*other).to_owned());
                    let mut target = Map::of(state.get(&other));
                    target.put(member, "");
                    target.store(state, other, kind);
                }
                usize::from(is_there)
            }
            (_, members) => members.iter().filter(|member| map.0.remove(**member).is_some()).count(),
        };
        map.store(state, place, kind);
        return Some(format!(":{reply}"));
    }
    let mut list: Vec<String> = elements(state.get(&place)).map(str::to_owned).collect();
    let reply = match (name, rest) {
        ("RPUSH", new) => {
            list.extend(new.iter().map(|element| (*element).to_owned()));
            format!(":{}", list.len())
        }
        ("LPUSH", new) => {
            list.splice(..0, new.iter().rev().map(|element| (*element).to_owned()));
            format!(":{}", list.len())
        }
        ("LTRIM", [start, behind]) => {
            let number = |text: &str| text.parse::<usize>().expect("a number");
            let end = (list.len() + 1).saturating_sub(number(&behind[1..]));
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
                let target = elements(state.get(&other)).chain([element.as_str()]).collect::<Vec<_>>().join(" ");
                state.insert(other, format!("{kind} {target}"));
            }
            reply
        }
        other => panic!("the model does not know {other:?}"),
    };
    if list.is_empty() {
        state.remove(&place);
    } else {
        state.insert(place, format!("{kind} {}", list.join(" ")));
    }
    Some(reply)
}

/// What a server's shard holds under a key that is no string.
pub(crate) fn shown(shard: &Shard, db: Db, key: &[u8], now: u64) -> String {
    let (mut kind, mut list, mut map, mut stream) = ("", Vec::new(), Map(BTreeMap::new()), None);
    shard.remake(db, &shard.key(key), now, &mut |command| {
        if command[0] == b"RESTORE" {
            return stream = Some(streams::shown(command[3]));
        }
        let words: Vec<&str> = command.iter().map(|word| std::str::from_utf8(word).expect("text")).collect();
        let pairs = || words[2..].chunks_exact(2);
        match words[0] {
            "RPUSH" => (kind, _) = ("list", list.extend(words[2..].iter().map(|element| (*element).to_owned()))),
            "SADD" => (kind, _) = ("set", words[2..].iter().for_each(|member| map.put(member, ""))),
            "HSET" => (kind, _) = ("hash", pairs().for_each(|pair| map.put(pair[0], pair[1]))),
            "ZADD" => (kind, _) = ("sorted", pairs().for_each(|pair| map.put(pair[1], pair[0]))),
            _ => {}
        }
    });
    if let Some(stream) = stream {
        return stream;
    }
    if kind == "list" { format!("{kind} {}", list.join(" ")) } else { map.text(kind) }
}

fn elements(value: Option<&String>) -> impl Iterator<Item = &str> {
    value.into_iter().flat_map(|value| value.split(' ').skip(1))
}

/// Members, and what belongs to each: a value, a score, or nothing.
struct Map(BTreeMap<String, String>);

impl Map {
    fn of(value: Option<&String>) -> Map {
        let mut map = Map(BTreeMap::new());
        elements(value).for_each(|element| {
            let (member, with) = element.split_once('=').expect("a member");
            map.put(member, with);
        });
        map
    }

    fn put(&mut self, member: &str, with: &str) {
        self.0.insert(member.to_owned(), with.to_owned());
    }

    fn text(&self, kind: &str) -> String {
        self.0.iter().fold(kind.to_owned(), |text, (member, with)| text + " " + member + "=" + with)
    }

    /// Nothing is left of an empty one.
    fn store(&self, state: &mut State, place: (u16, String), kind: &str) {
        if self.0.is_empty() {
            state.remove(&place);
        } else {
            state.insert(place, self.text(kind));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Recipe, World};
    use netio::sim::Rng;

    /// What the map answers is what a server does that is not disturbed.
    #[test]
    fn the_map_answers_as_a_server_does() {
        let (mut world, mut chance, mut state, mut value_next) = (World::new(Recipe::new(1, 2)), Rng::new(1), super::State::new(), 0);
        let mut client = world.client();
        for _ in 0..2000 {
            let words = super::draw(&mut chance, &mut value_next);
            let reply = world.ask(&mut client, &words.join(" ")).to_string();
            assert_eq!(crate::history::apply(&mut state, 0, &words), reply, "{words:?}");
        }
        let count: usize = world.cores.iter().map(|core| core.shard().len(shards::Db(0))).sum();
        assert_eq!(count, state.len());
        for core in &world.cores {
            for ((_, key), value) in &state {
                let shard = core.shard();
                if shard.peek(shards::Db(0), &shard.key(key.as_bytes()), 0).is_some() {
                    assert_eq!(super::shown(shard, shards::Db(0), key.as_bytes(), 0), *value);
                }
            }
        }
    }
}
