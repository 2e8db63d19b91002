//! What a database's store holds beside the front end's versioned keys. This is part of the disk
//! format.
//!
//! The unversioned rows, as key → value:
//!
//! - `a` → A large commit that is being applied and holds every key: the revision before it, and
//!   its transaction ID
//! - `a` transaction ID → From feature level 4: the same, then whether it changes primary keys, and
//!   the packed bounds of its ranges
//! - `c` → The ceiling of the timestamps that were issued
//! - `d` start → The end of a dropped range
//! - `f` → The format version
//! - `m` number → Nothing. It lists another store of the database
//! - `n` number → From feature level 6: how many commits this store has decided for that one, and
//!   applied from it
//! - `o` transaction ID → The decision to commit: its timestamp, its time, and the numbers of the
//!   prepared stores
//! - `p` transaction ID → Packed: the timestamp, or zero while in doubt; the primary; the
//!   operations that are not staged or applied
//! - `q` ID → A sequence's last value, and whether it was handed out
//! - `s` transaction ID, index → Staged operations, as packed arguments. `PUTS` needs feature level
//!   4
//! - `t` → The highest timestamp that was applied
//!
//! Numbers are big-endian. Only a distributed database has `c`, `m`, `n`, `o`, `p` and `t`.

use store::{Args, KeyRange, Result};

/// The versioned key whose value is the catalog version, or if that is empty, whose revision is.
pub(crate) const CATALOG: &[u8] = b"";
/// A versioned key that is written and deleted at once, to advance the revision.
pub(crate) const SCRATCH: &[u8] = &[0];

pub(crate) const APPLYING: &[u8] = b"a";
pub(crate) const CEILING: &[u8] = b"c";
pub(crate) const DROPPED: &[u8] = b"d";
pub(crate) const FORMAT: &[u8] = b"f";
pub(crate) const STORES: &[u8] = b"m";
pub(crate) const LEDGER: &[u8] = b"n";
pub(crate) const DECISIONS: &[u8] = b"o";
pub(crate) const PENDING: &[u8] = b"p";
pub(crate) const SEQUENCES: &[u8] = b"q";
pub(crate) const STAGED: &[u8] = b"s";
pub(crate) const HIGHEST: &[u8] = b"t";

/// Identifies a transaction among those of all front ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TransactionId {
    /// The front-end process. The upper 32 bits identify its node.
    pub(crate) client: u64,
    pub(crate) number: u64,
}

impl TransactionId {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<TransactionId> {
        Ok(TransactionId {
            client: args.unsigned("client")?,
            number: args.unsigned("transaction")?,
        })
    }

    /// The rows of its staged parts.
    pub(crate) fn parts(self) -> KeyRange {
        KeyRange::prefix(&self.after(STAGED))
    }

    pub(crate) fn after(self, prefix: &[u8]) -> Vec<u8> {
        [
            prefix,
            &self.client.to_be_bytes(),
            &self.number.to_be_bytes(),
        ]
        .concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<TransactionId> {
        let (client, rest) = bytes.split_first_chunk()?;
        Some(TransactionId {
            client: u64::from_be_bytes(*client),
            number: u64::from_be_bytes(*rest.first_chunk()?),
        })
    }
}

/// The number that `bytes` start with, or zero.
pub(crate) fn number(bytes: &[u8]) -> u64 {
    bytes
        .first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Appends a string with its 32-bit length.
pub(crate) fn pack(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
    out.extend_from_slice(bytes);
}

pub(crate) fn unpack(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_packed(&mut packed))
}

pub(crate) fn take_packed<'a>(packed: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = u32::from_be_bytes(*packed.split_off(..4)?.first_chunk()?);
    packed.split_off(..len as usize)
}
