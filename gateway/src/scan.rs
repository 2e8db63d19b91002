//! Paginated key listing by pattern, built on `SCAN`.

use crate::answer;
use crate::caller::Caller;
use crate::pool::{Pool, PoolError};
use crate::routing::{MAP_TTL, PartitionMap};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use futures_util::future::try_join_all;
use std::time::Duration;
use wire::slot::Slot;

/// Maximum `COUNT` of one `SCAN`.
const STEP_KEYS_MAX: usize = 1000;

/// Maximum `SCAN` calls per page. A sparse pattern yields a short page and a cursor.
const STEPS_MAX: usize = 200;

/// Size limit for keys carried in a cursor, which must fit in a URL.
const REST_BYTES_MAX: usize = 4096;

/// Scan parameters.
pub(crate) struct KeyScan<'a> {
    /// A glob pattern.
    pub(crate) pattern: &'a [u8],
    /// Data type filter, as reported by `TYPE`.
    pub(crate) kind: Option<&'a str>,
    /// Page size.
    pub(crate) keys_max: usize,
}

/// One page of keys.
pub(crate) struct Page {
    pub(crate) keys: Vec<Vec<u8>>,
    /// Cursor for the next page; `None` on the last page.
    pub(crate) next: Option<String>,
}

/// A decoded cursor: keys left over from the previous page, and the `SCAN` cursor unless the scan
/// has finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Start {
    rest: Vec<Vec<u8>>,
    cursor: Option<u64>,
}

/// Decodes a cursor. The empty string starts a scan.
pub(crate) fn start_of(next: &str) -> Option<Start> {
    if next.is_empty() {
        return Some(Start {
            rest: Vec::new(),
            cursor: Some(0),
        });
    }
    let mut fields = next.split('.');
    let cursor = fields
        .next()
        .filter(|cursor| !cursor.is_empty())
        .map(str::parse)
        .transpose()
        .ok()?;
    let rest = fields
        .map(|word| BASE64_URL_SAFE_NO_PAD.decode(word))
        .collect::<Result<_, _>>()
        .ok()?;
    Some(Start { rest, cursor })
}

impl Start {
    /// `None` if nothing is left.
    fn encode(&self) -> Option<String> {
        if self.rest.is_empty() && self.cursor.is_none() {
            return None;
        }
        let cursor = self
            .cursor
            .map_or_else(String::new, |cursor| cursor.to_string());
        Some(self.rest.iter().fold(cursor, |text, key| {
            format!("{text}.{}", BASE64_URL_SAFE_NO_PAD.encode(key))
        }))
    }
}

impl Pool {
    /// Returns one page. It exceeds the page size only if the leftover keys are too long for a
    /// cursor.
    ///
    /// # Errors
    /// If there is no reply, or it is an error.
    pub(crate) async fn scan_page(
        &self,
        caller: &Caller,
        scan: &KeyScan<'_>,
        start: Start,
    ) -> Result<Page, PoolError> {
        let Start {
            rest: mut keys,
            mut cursor,
        } = start;
        let mut look_at = scan.keys_max.min(STEP_KEYS_MAX);
        for _ in 0..STEPS_MAX {
            let Some(at) = cursor.filter(|_| keys.len() < scan.keys_max) else {
                break;
            };
            let missing = scan.keys_max - keys.len();
            let map = self.partition_map(Duration::ZERO).await;
            let pools: Vec<Pool> = map
                .groups()
                .into_iter()
                .map(|group| self.in_group(group))
                .collect();
            let steps: Vec<_> = pools
                .iter()
                .map(|pool| {
                    pool.step(
                        caller,
                        scan.kind,
                        scan.pattern,
                        at,
                        look_at.div_ceil(pools.len()),
                    )
                })
                .collect();
            let (next, found) = merge(&map, try_join_all(steps).await?);
            if found.len() > missing && look_at > missing {
                // Too many keys: repeat the step with a smaller count.
                look_at = missing;
                continue;
            }
            if found.is_empty() {
                look_at = (look_at * 2).min(STEP_KEYS_MAX);
            }
            keys.extend(found);
            cursor = (next != 0).then_some(next);
        }
        let mut rest = keys.split_off(scan.keys_max.min(keys.len()));
        if rest.iter().map(Vec::len).sum::<usize>() > REST_BYTES_MAX {
            keys.append(&mut rest);
        }
        Ok(Page {
            keys,
            next: Start { rest, cursor }.encode(),
        })
    }

    /// The number of keys in the caller's namespace, in all groups.
    pub(crate) async fn count_keys(&self, caller: &Caller) -> Result<i64, PoolError> {
        let count = |group| async move {
            answer::integer(self.in_group(group).ask(caller, &["DBSIZE"]).await?)
        };
        let groups = self.partition_map(MAP_TTL).await.groups();
        Ok(
            try_join_all(groups.into_iter().map(count).collect::<Vec<_>>())
                .await?
                .into_iter()
                .sum(),
        )
    }

    async fn step(
        &self,
        caller: &Caller,
        kind: Option<&str>,
        pattern: &[u8],
        at: u64,
        look_at: usize,
    ) -> Result<(u64, Vec<Vec<u8>>), PoolError> {
        let at = at.to_string();
        let look_at = look_at.to_string();
        let mut args: Vec<&[u8]> = vec![
            b"SCAN",
            at.as_bytes(),
            b"MATCH",
            pattern,
            b"COUNT",
            look_at.as_bytes(),
        ];
        if let Some(kind) = kind {
            args.extend([b"TYPE", kind.as_bytes()]);
        }
        let mut parts = answer::parts(self.ask(caller, &args).await?)?.into_iter();
        let (Some(next), Some(keys)) = (parts.next(), parts.next()) else {
            return Err(PoolError::Odd);
        };
        let next = answer::text(next)?.parse().map_err(|_| PoolError::Odd)?;
        let keys = answer::parts(keys)?
            .into_iter()
            .map(|key| answer::bytes(key)?.ok_or(PoolError::Odd));
        Ok((next, keys.collect::<Result<_, _>>()?))
    }
}

/// Combines the steps that all groups took from one cursor, whose high half is a partition. The
/// scan continues where the slowest group stopped, so keys that the others found beyond that point
/// are left for a later step.
fn merge(map: &PartitionMap, steps: Vec<(u64, Vec<Vec<u8>>)>) -> (u64, Vec<Vec<u8>>) {
    let next = steps
        .iter()
        .map(|(cursor, _)| *cursor)
        .filter(|cursor| *cursor != 0)
        .min()
        .unwrap_or(0);
    let mut found = Vec::new();
    for (cursor, keys) in steps {
        found
            .extend(keys.into_iter().filter(|key| {
                cursor == next || (map.partition(Slot::of(key)) as u64) < next >> 32
            }));
    }
    (next, found)
}

/// Escapes a prefix into a `SCAN` pattern.
pub(crate) fn pattern_of(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::with_capacity(prefix.len() + 1);
    for byte in prefix {
        if b"*?[]\\".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_begins_at_the_previous_cursor() {
        for (rest, cursor) in [
            (vec![], Some(7)),
            (vec![b"a.b".to_vec(), vec![0xff]], Some(u64::MAX)),
            (vec![vec![]], None),
        ] {
            let start = Start { rest, cursor };
            assert_eq!(
                start_of(&start.encode().expect("something is left")),
                Some(start)
            );
        }
        assert_eq!(
            Start {
                rest: vec![],
                cursor: None
            }
            .encode(),
            None
        );
        assert_eq!(start_of("").and_then(|start| start.cursor), Some(0));
        for wrong in ["x", "-1", "1.!", "99999999999999999999"] {
            assert_eq!(start_of(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_prefix_is_escaped_for_a_pattern() {
        assert_eq!(pattern_of(b"a*[\\?]"), b"a\\*\\[\\\\\\?\\]*");
    }
}
