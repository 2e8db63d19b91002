//! Splits a cross-shard command into per-shard requests and merges their replies.

use crate::mesh::slot_map::{CoreId, SlotMap};
use crate::txn::locks::{DbKey, Request};
use shards::command::streams::cut_at_refused;
use shards::command::{COMMANDS_BY_NUMBER, Command, Keys, Spread, keys_of, validate};
use shards::wire::{Proto, Reply};
use shards::{Db, EntryId};
use std::collections::HashSet;
use std::hash::Hash;

/// One shard's part of a command.
#[derive(Clone, Debug)]
pub(crate) struct Portion {
    pub(crate) core: CoreId,
    /// The distinct keys; empty for a whole-keyspace command.
    pub(crate) keys: Vec<DbKey>,
    /// Their positions among the command's keys, repeats included.
    positions: Vec<usize>,
}

impl Portion {
    /// Everything that a core has.
    pub(crate) fn whole(core: CoreId) -> Portion {
        Portion { core, keys: Vec::new(), positions: Vec::new() }
    }

    /// The portions of a command on keys, by core.
    pub(crate) fn all(request: &Request, placement: SlotMap, db_count: u16) -> Vec<Portion> {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let mut keys = keys_with_db(command, request, db_count);
        if validate::check(command, request.args(), db_count).is_err() {
            // A malformed request is not split. The owner of its first key rejects it.
            keys.truncate(1);
        }
        let mut portions: Vec<Portion> = Vec::new();
        for (position, (db, key)) in keys.into_iter().enumerate() {
            let core = placement.core_of(shards::Slot::of(&key));
            let index = match portions.binary_search_by_key(&core, |portion| portion.core) {
                Ok(index) => index,
                Err(index) => {
                    portions.insert(index, Portion::whole(core));
                    index
                }
            };
            portions[index].positions.push(position);
            portions[index].keys.push((db, key.into_boxed_slice()));
        }
        portions.iter_mut().for_each(|portion| drop_repeats(&mut portion.keys));
        portions
    }

    /// The command again, with this portion's keys only.
    pub(crate) fn request(&self, whole: &Request) -> Request {
        let Request { command, db, proto, no_touch, .. } = *whole;
        let spec = COMMANDS_BY_NUMBER[usize::from(command)];
        if spec.spread == Spread::Everywhere {
            return whole.clone();
        }
        let args = whole.args();
        let keys: Vec<usize> = keys_of(spec, args).collect();
        if spec.keys == Keys::Streams {
            // The identifiers follow all keys, in their order.
            let own = |behind: usize| self.positions.iter().map(move |position| behind + position);
            let words = (0..keys[0]).chain(own(keys[0])).chain(own(keys[0] + keys.len()));
            return Request { no_touch, ..Request::of(command, db, proto, words.map(|word| args.get(word))) };
        }
        let step = if keys.len() > 1 { keys[1] - keys[0] } else { args.len() - keys[0] };
        let words = self.positions.iter().flat_map(|position| {
            let at = keys[*position];
            (at..at + step).map(move |word| args.get(word))
        });
        Request { no_touch, ..Request::of(command, db, proto, std::iter::once(args.get(0)).chain(words)) }
    }
}

/// An `XREAD` without the streams after its first invalid ID, so that its parts report the same error as a single shard would.
pub(crate) fn cut_at_first_error(request: &Request) -> Option<Request> {
    let args = cut_at_refused(request.args())?;
    Some(Request { no_touch: request.no_touch, ..Request::of(request.command, request.db, request.proto, args.into_iter()) })
}

/// Leaves the first of each.
pub(crate) fn drop_repeats<K: Eq + Hash>(keys: &mut Vec<K>) {
    // A command may name a million keys: each of them is not to be compared with all others.
    const FEW: usize = 16;
    let is_first: Vec<bool> = if keys.len() <= FEW {
        keys.iter().enumerate().map(|(index, key)| !keys[..index].contains(key)).collect()
    } else {
        let mut seen = HashSet::with_capacity(keys.len());
        keys.iter().map(|key| seen.insert(key)).collect()
    };
    let mut is_first = is_first.into_iter();
    keys.retain(|_| is_first.next() == Some(true));
}

/// One reply out of the portions' replies; of those that were not asked there is none.
pub(crate) fn join<'a>(request: &Request, answered: impl Iterator<Item = (&'a Portion, Option<&'a [u8]>)> + Clone) -> Vec<u8> {
    let replies = || answered.clone().filter_map(|(_, reply)| reply);
    // A reader hears of a wrong kind before it hears of its identifiers: all that could be in front of them is gone, see `cut_at_refused`.
    if let Some(error) = replies().filter(|reply| reply.first() == Some(&b'-')).min_by_key(|reply| !reply.starts_with(b"-WRONGTYPE")) {
        return error.to_vec();
    }
    match COMMANDS_BY_NUMBER[usize::from(request.command)].spread {
        Spread::Sum => {
            let total: i64 = replies().map(integer_of).sum();
            let mut out = Vec::new();
            Reply::new(&mut out, request.proto).integer(total);
            out
        }
        Spread::Gather => gather(answered),
        Spread::Read => gather_read(request, answered),
        _ => replies().next().map_or_else(|| b"+OK\r\n".to_vec(), <[u8]>::to_vec),
    }
}

fn gather<'a>(answered: impl Iterator<Item = (&'a Portion, Option<&'a [u8]>)> + Clone) -> Vec<u8> {
    let count: usize = answered.clone().map(|(portion, _)| portion.positions.len()).sum();
    let mut elements: Vec<&[u8]> = vec![b""; count];
    for (portion, reply) in answered {
        let mut rest = reply.map_or(&b""[..], |reply| &reply[line_bytes(reply)..]);
        for position in &portion.positions {
            let bytes = element_bytes(rest);
            elements[*position] = &rest[..bytes];
            rest = &rest[bytes..];
        }
    }
    let mut out = Vec::new();
    Reply::new(&mut out, Proto::Resp2).array(count);
    elements.into_iter().for_each(|element| out.extend_from_slice(element));
    out
}

/// What each stream had, in the order of the request; those that had nothing are not there.
fn gather_read<'a>(request: &Request, answered: impl Iterator<Item = (&'a Portion, Option<&'a [u8]>)>) -> Vec<u8> {
    let (args, is_map) = (request.args(), request.proto == Proto::Resp3);
    let keys: Vec<usize> = keys_of(COMMANDS_BY_NUMBER[usize::from(request.command)], args).collect();
    let mut read: Vec<(usize, &[u8])> = Vec::new();
    for (portion, reply) in answered {
        let mut rest = reply.filter(|reply| !is_null(reply)).map_or(&b""[..], |reply| &reply[line_bytes(reply)..]);
        let mut positions = portion.positions.iter();
        while !rest.is_empty() {
            // A pair of a key and its entries is an array of its own, or two elements of a map.
            let key = if is_map { rest } else { &rest[line_bytes(rest)..] };
            let key_bytes = element_bytes(key);
            let bytes = if is_map { key_bytes + element_bytes(&rest[key_bytes..]) } else { element_bytes(rest) };
            let first = first_id(&key[key_bytes..]);
            let key = &key[line_bytes(key)..key_bytes - 2];
            // A key may be asked for twice, and have something behind one identifier only.
            let is_it = |index: usize| args.get(index) == key && !is_behind(args.get(index + keys.len()), first);
            let position = positions.find(|position| is_it(keys[**position])).expect("a core answers with its keys");
            read.push((*position, &rest[..bytes]));
            rest = &rest[bytes..];
        }
    }
    read.sort_unstable_by_key(|(position, _)| *position);
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, request.proto);
    match read.len() {
        0 => reply.null_array(),
        count if is_map => reply.map(count),
        count => reply.array(count),
    }
    read.into_iter().for_each(|(_, bytes)| out.extend_from_slice(bytes));
    out
}

/// The identifier of the first of a stream's entries.
fn first_id(entries: &[u8]) -> Option<EntryId> {
    let entry = &entries[line_bytes(entries)..];
    let id = &entry[line_bytes(entry)..];
    EntryId::parse(&id[line_bytes(id)..element_bytes(id) - 2], 0)
}

/// Whether who asked for what is behind `asked` was not given an entry.
fn is_behind(asked: &[u8], entry: Option<EntryId>) -> bool {
    asked == b"$" || EntryId::parse(asked, 0).is_some_and(|asked| Some(asked) >= entry)
}

/// A command's keys with the database each is in. `COPY … DB n` is the one command that reaches into another.
fn keys_with_db(command: &Command, request: &Request, db_count: u16) -> Vec<(Db, Vec<u8>)> {
    let args = request.args();
    let mut keys: Vec<(Db, Vec<u8>)> = keys_of(command, args).map(|index| (request.db, args.get(index).to_vec())).collect();
    if command.name == "copy"
        && let Ok(Some(db)) = validate::target_db(command, args, db_count)
    {
        keys[1].0 = db;
    }
    keys
}

fn integer_of(reply: &[u8]) -> i64 {
    std::str::from_utf8(&reply[1..reply.len() - 2]).expect("our own reply").parse().expect("an integer reply")
}

/// The bytes of a reply that is a bulk.
pub(crate) fn bulk_of(reply: &[u8]) -> &[u8] {
    &reply[line_bytes(reply)..reply.len() - 2]
}

/// Length of the first line, its end included.
fn line_bytes(reply: &[u8]) -> usize {
    reply.windows(2).position(|pair| pair == b"\r\n").expect("our own reply") + 2
}

fn is_null(reply: &[u8]) -> bool {
    matches!(reply, [b'_', ..] | [b'*', b'-', ..])
}

/// Length of the first element: a bulk, an array, or nothing.
fn element_bytes(reply: &[u8]) -> usize {
    let line = line_bytes(reply);
    let count = || -> usize { std::str::from_utf8(&reply[1..line - 2]).expect("our own reply").parse().expect("a length") };
    match reply[0] {
        b'$' if reply[1] != b'-' => line + count() + 2,
        b'*' if reply[1] != b'-' => (0..count()).fold(line, |at, _| at + element_bytes(&reply[at..])),
        _ => line,
    }
}
