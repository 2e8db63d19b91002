//! The keys of a request that locks many at once. A bulk load in key order then needs one search
//! for conflicts for each batch.

use crate::layout::take_packed;
use store::limits::KEY_BYTES_MAX;
use store::{Error, Result};

const KEYS_MAX: usize = 4096;

/// At least one key, in ascending order. The keys between them are not locked.
pub(crate) struct Run<'a>(Vec<&'a [u8]>);

impl<'a> Run<'a> {
    pub(crate) fn parse(mut packed: &'a [u8]) -> Result<Run<'a>> {
        let mut keys: Vec<&[u8]> = Vec::new();
        while !packed.is_empty() || keys.is_empty() {
            let key = take_packed(&mut packed).filter(|key| {
                let is_ascending = keys.last().is_none_or(|previous| previous < key);
                is_ascending && key.len() <= KEY_BYTES_MAX && keys.len() < KEYS_MAX
            });
            keys.push(key.ok_or_else(|| {
                Error::syntax(format!(
                    "a run must have 1 to {KEYS_MAX} packed keys in ascending order"
                ))
            })?);
        }
        Ok(Run(keys))
    }

    pub(super) fn keys(&self) -> &[&'a [u8]] {
        &self.0
    }

    pub(crate) fn first(&self) -> &'a [u8] {
        self.0[0]
    }

    pub(crate) fn last(&self) -> &'a [u8] {
        self.0[self.0.len() - 1]
    }
}
