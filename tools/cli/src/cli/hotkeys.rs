//! `--hotkeys`: the most frequently used keys of the selected database.
//!
//! Under an LFU eviction policy, it scans the keys for their LFU counters, as redis-cli does. Under
//! any other, Corewheel's `HOTKEYS` supplies request rates, and other servers have no counters.

use super::printer::{Format, quoted, write_out};
use super::scan::Scan;
use crate::info::Info;
use crate::link::Link;
use crate::{ToolError, reply};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use wire::{Value, put_request};

/// The most that the server returns. They span all databases, so the filter needs them all.
const SAMPLED_KEYS: &str = "HOTKEYS COUNT 1000";

/// Keys by descending counter.
type Ranking = BTreeSet<(Reverse<i64>, Vec<u8>)>;

/// Prints the `count` hottest keys that match the scan's pattern.
pub(super) fn report(
    links: &mut [Link],
    db: u32,
    scan: &Scan<'_>,
    count: usize,
    format: Format,
) -> Result<(), ToolError> {
    // A user who may not run INFO can still scan.
    let info = Info::parse(&reply::text(&links[0].call(&["INFO"])?).unwrap_or_default());
    let policy = info.get("maxmemory_policy");
    let (ranking, unit, scanned) = match policy {
        Some(policy) if !policy.ends_with("-lfu") => {
            if !info.is("server_name", "corewheel") {
                return Err(ToolError::Refused(format!(
                    "this server counts accesses only under an LFU maxmemory-policy, and its \
                     policy is {policy}"
                )));
            }
            (
                by_request_rate(links, db, scan)?,
                "requests per second, estimated from samples",
                None,
            )
        }
        _ => {
            let (ranking, scanned) = by_lfu_counter(links, scan, count)?;
            (ranking, "logarithmic LFU counter", Some(scanned))
        }
    };
    let hottest = ranking.iter().take(count);
    let mut text = String::new();
    if format == Format::Json {
        let keys = hottest.map(|(Reverse(counter), key)| {
            serde_json::json!({ "key": key.escape_ascii().to_string(), "counter": counter })
        });
        let keys: Vec<_> = keys.collect();
        text = format!("{:#}\n", serde_json::json!({ "unit": unit, "keys": keys }));
    } else {
        text += &format!("# Unit: {unit}\n\n-------- summary -------\n\n");
        if let Some(scanned) = scanned {
            text += &format!("Sampled {scanned} keys in the keyspace!\n");
        }
        for (Reverse(counter), key) in hottest {
            let key = quoted(key);
            text += &format!("hot key found with counter: {counter}\tkeyname: {key}\n");
        }
    }
    write_out(text)
}

fn by_request_rate(links: &mut [Link], db: u32, scan: &Scan<'_>) -> Result<Ranking, ToolError> {
    let mut ranking = Ranking::new();
    let samples = links.iter_mut().map(|link| link.ask(SAMPLED_KEYS));
    let samples: Vec<Value> = samples.collect::<Result<_, _>>()?;
    for entry in samples.iter().flat_map(reply::parts) {
        let number = |name| {
            reply::field(entry, name)
                .and_then(reply::number)
                .unwrap_or(0)
        };
        if let Some(Value::Bulk(key)) = reply::field(entry, "key")
            && number("db") == i64::from(db)
        {
            let rate = number("reads-per-second").saturating_add(number("writes-per-second"));
            ranking.insert((Reverse(rate), key.clone()));
        }
    }
    if ranking.is_empty() {
        eprintln!("no recent request was sampled; the setting hotkeys-sample selects how many are");
    } else if scan.pattern != b"*" {
        // The server applies the pattern, so that it means the same in every mode.
        let sampled: BTreeSet<&[u8]> = ranking.iter().map(|(_, key)| &key[..]).collect();
        let mut matching = BTreeSet::new();
        scan.for_each_page(links, |_, keys| {
            let found = keys.iter().filter(|key| sampled.contains(*key));
            matching.extend(found.map(|key| key.to_vec()));
            Ok(())
        })?;
        ranking.retain(|(_, key)| matching.contains(key));
    }
    Ok(ranking)
}

/// Also returns the number of keys scanned.
fn by_lfu_counter(
    links: &mut [Link],
    scan: &Scan<'_>,
    count: usize,
) -> Result<(Ranking, usize), ToolError> {
    let mut ranking = Ranking::new();
    let mut scanned = 0;
    scan.for_each_page(links, |link, keys| {
        let mut requests = Vec::new();
        for key in keys {
            put_request(&mut requests, &[b"OBJECT", b"FREQ", key]);
        }
        for (key, answer) in keys.iter().zip(link.pipeline(&requests, keys.len())?) {
            // The reply is null if the key was deleted since SCAN.
            let counter = reply::number(&reply::checked(answer)?).unwrap_or(0);
            if counter > 0 {
                ranking.insert((Reverse(counter), key.to_vec()));
            }
            if ranking.len() > count {
                ranking.pop_last();
            }
        }
        scanned += keys.len();
        Ok(())
    })?;
    Ok((ranking, scanned))
}
