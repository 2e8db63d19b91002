//! A namespace's links, sinks and counter prefixes.

use super::KEY_BYTES_MAX;
use super::codec::{
    put_bytes, put_list, put_numbers, take_bytes, take_list, take_numbers, take_text,
};
use crate::key::Db;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The version of a definition's encoding, and of the rows of the indexes that hold it.
const FORMAT: u64 = 1;
/// The limit of each of a namespace's lists: links, sinks and counter prefixes.
const ITEMS_MAX: usize = 16;
const PREFIX_BYTES_MAX: usize = 256;
/// An origin is the version at which it was chosen, followed by this many random bits.
const ORIGIN_RANDOM_BITS: u32 = 20;

/// The definition of each namespace that has ever had one.
pub type Definitions = BTreeMap<Db, Arc<Definition>>;

/// Who consumes a namespace's changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definition {
    /// Rises with every edit, and is at least its time in milliseconds. A link or sink keeps that
    /// of its creation as its ID.
    pub version: u64,
    /// Identifies this region's writes and counter shares. It rises when the counters are cleared.
    pub(super) origin: u64,
    /// The name by which the linked regions know this one.
    pub region: String,
    pub links: Vec<Link>,
    pub sinks: Vec<Sink>,
    /// Sorted key prefixes.
    pub counters: Vec<Vec<u8>>,
}

/// Another region, which exchanges changes with this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub id: u64,
    pub region: String,
    /// Peer addresses of its nodes, separated by commas.
    pub addresses: String,
    /// How long a change may wait for its acknowledgement.
    pub expel_after_ms: u64,
}

/// A client that reads the changes of a key prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sink {
    pub id: u64,
    pub name: String,
    pub prefix: Vec<u8>,
}

impl Definition {
    /// Whether nothing needs the index.
    pub fn is_empty(&self) -> bool {
        self.sinks.is_empty() && !self.merges()
    }

    /// Whether only commands that can merge are allowed.
    pub(crate) fn merges(&self) -> bool {
        !self.links.is_empty() || !self.counters.is_empty()
    }

    pub fn link(&self, region: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.region == region)
    }

    pub(super) fn link_with_id(&self, id: u64) -> Option<&Link> {
        self.links.iter().find(|link| link.id == id)
    }

    pub fn sink(&self, name: &[u8]) -> Option<&Sink> {
        self.sinks.iter().find(|sink| sink.name.as_bytes() == name)
    }

    /// The IDs of its links and sinks.
    pub fn consumers(&self) -> impl Iterator<Item = u64> {
        self.links
            .iter()
            .map(|link| link.id)
            .chain(self.sinks.iter().map(|sink| sink.id))
    }

    pub(super) fn has_consumer(&self, id: u64) -> bool {
        self.consumers().any(|consumer| consumer == id)
    }

    pub(super) fn sinks_of(&self, key: &[u8]) -> impl Iterator<Item = &Sink> {
        self.sinks
            .iter()
            .filter(|sink| key.starts_with(&sink.prefix))
    }

    pub(crate) fn is_counter(&self, key: &[u8]) -> bool {
        self.counters.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether a link, a sink or a counter applies to the key, however long it is.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        !self.links.is_empty() || self.sinks_of(key).next().is_some() || self.is_counter(key)
    }

    /// Whether the writes of a key get changes.
    pub(super) fn tracks(&self, key: &[u8]) -> bool {
        key.len() <= KEY_BYTES_MAX && self.covers(key)
    }

    /// Equal in regions that declare the same counters.
    pub(super) fn counters_digest(&self) -> u64 {
        self.counters
            .iter()
            .fold(0, |digest, prefix| digest ^ seahash::hash(prefix))
    }

    /// The next version, with the changes that `edit` makes.
    pub fn edited(
        &self,
        now: u64,
        entropy: u64,
        edit: impl FnOnce(&mut Definition) -> Result<(), String>,
    ) -> Result<Definition, String> {
        let mut next = Definition {
            version: now.max(self.version + 1),
            ..self.clone()
        };
        edit(&mut next)?;
        next.counters.sort_unstable();
        next.counters.dedup();
        let counts = [next.links.len(), next.sinks.len(), next.counters.len()];
        if counts.iter().any(|count| *count > ITEMS_MAX) {
            return Err(format!(
                "a namespace has at most {ITEMS_MAX} links, {ITEMS_MAX} sinks and {ITEMS_MAX} \
                 counter prefixes"
            ));
        }
        let sink_prefixes = next.sinks.iter().map(|sink| &sink.prefix);
        if next
            .counters
            .iter()
            .chain(sink_prefixes)
            .any(|prefix| prefix.len() > PREFIX_BYTES_MAX)
        {
            return Err(format!("a prefix has at most {PREFIX_BYTES_MAX} bytes"));
        }
        let with_old_version = Definition {
            version: self.version,
            ..next.clone()
        };
        if with_old_version == *self {
            return Ok(self.clone());
        }
        // The origin stays only while links or counters exist without interruption.
        if !self.merges() || !next.merges() {
            let random_bits = entropy >> (u64::BITS - ORIGIN_RANDOM_BITS);
            next.origin = next.version << ORIGIN_RANDOM_BITS | random_bits;
        }
        Ok(next)
    }

    /// An empty definition that supersedes this one.
    pub fn cleared(&self) -> Definition {
        Definition {
            version: self.version + 1,
            ..Definition::default()
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_numbers(&mut out, [FORMAT, self.version, self.origin]);
        put_bytes(&mut out, self.region.as_bytes());
        put_list(&mut out, &self.links, |out, link| {
            put_numbers(out, [link.id, link.expel_after_ms]);
            put_bytes(out, link.region.as_bytes());
            put_bytes(out, link.addresses.as_bytes());
        });
        put_list(&mut out, &self.sinks, |out, sink| {
            put_numbers(out, [sink.id]);
            put_bytes(out, sink.name.as_bytes());
            put_bytes(out, &sink.prefix);
        });
        put_list(&mut out, &self.counters, |out, prefix| {
            put_bytes(out, prefix)
        });
        out
    }

    /// `None` if it is malformed or has another format.
    pub fn decode(mut bytes: &[u8]) -> Option<Definition> {
        let input = &mut bytes;
        let [FORMAT, version, origin] = take_numbers(input)? else {
            return None;
        };
        let region = take_text(input)?;
        let links = take_list(input, |input| {
            let [id, expel_after_ms] = take_numbers(input)?;
            Some(Link {
                id,
                expel_after_ms,
                region: take_text(input)?,
                addresses: take_text(input)?,
            })
        })?;
        let sinks = take_list(input, |input| {
            let [id] = take_numbers(input)?;
            Some(Sink {
                id,
                name: take_text(input)?,
                prefix: take_bytes(input)?.to_vec(),
            })
        })?;
        let counters = take_list(input, |input| take_bytes(input).map(<[u8]>::to_vec))?;
        input.is_empty().then_some(Definition {
            version,
            origin,
            region,
            links,
            sinks,
            counters,
        })
    }
}
