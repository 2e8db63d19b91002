//! The values of the system column `ctid`, which name one version of a row.
//!
//! A row has no physical address here. Its `ctid` is a `bytea` of three parts: [`ADDRESS`], its
//! storage key, and a digest of its values.

use sha2::{Digest, Sha256};

use super::Call;
use super::registry::Registry;
use crate::codec::encode_row;
use crate::{Datum, Result};

/// Clients compare `ctid` with constants such as `'(0,0)'`, which are read as `bytea`. Every row
/// then sorts just after PostgreSQL's first address, so ranges of addresses that cover a table
/// there cover each row exactly once here.
const ADDRESS: &[u8] = b"(0,1)";
const DIGEST_BYTES: usize = 8;

pub(super) fn register(r: &mut Registry) {
    r.scalar("ctid_of_row(any...) bytea nullable", ctid_of_row);
    r.scalar("ctid_key(bytea) bytea", ctid_key);
}

/// Takes the storage key, which is NULL for a row that an outer join has added, and then the
/// columns.
fn ctid_of_row(c: &Call) -> Result<Datum> {
    if c.args[0].is_null() {
        return Ok(Datum::Null);
    }
    let mut values = Vec::new();
    encode_row(&c.args[1..], &mut values);
    let digest = Sha256::digest(&values);
    let ctid = [ADDRESS, c.bytes(0)?, &digest[..DIGEST_BYTES]].concat();
    Ok(Datum::Bytea(ctid.into()))
}

/// The storage key in a `ctid`, or NULL if the value is not one.
fn ctid_key(c: &Call) -> Result<Datum> {
    let rest = c.bytes(0)?.strip_prefix(ADDRESS);
    let key = rest.and_then(|rest| rest.split_last_chunk::<DIGEST_BYTES>());
    Ok(key.map_or(Datum::Null, |(key, _)| Datum::Bytea(key.into())))
}
