//! Keyspace modes built on `SCAN`: `--scan`, `--bigkeys` and `--memkeys`.

use super::printer::{Format, Printer, write_out};
use crate::link::Link;
use crate::{ToolError, reply};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use wire::{Code, Value, put_request};

/// Parameters of a scan over the selected database.
pub(super) struct Scan<'a> {
    pub(super) pattern: &'a [u8],
    pub(super) count: u32,
    /// Delay between `SCAN` calls.
    pub(super) interval: Duration,
}

/// Size statistics for the keys of one type.
#[derive(Default, Serialize)]
struct TypeSizes {
    keys: u64,
    unit: &'static str,
    total: u64,
    biggest_size: u64,
    /// With non-printable bytes escaped.
    biggest_key: String,
}

impl Scan<'_> {
    /// Prints each key.
    pub(super) fn list(&self, links: &mut [Link], printer: &Printer) -> Result<(), ToolError> {
        self.for_each_page(links, |_, keys| {
            keys.iter().try_for_each(|key| match printer.format {
                // redis-cli does not quote the keys of a scan in CSV format either.
                Format::Csv => write_out([*key, b"\n"].concat()),
                _ => printer.print(&Value::Bulk(key.to_vec())),
            })
        })
    }

    /// Prints the biggest key of each type, by length or by memory usage.
    pub(super) fn biggest(
        &self,
        links: &mut [Link],
        by_memory: bool,
        format: Format,
    ) -> Result<(), ToolError> {
        let mut types = BTreeMap::new();
        self.for_each_page(links, |link, keys| {
            measure(link, keys, by_memory, &mut types)
        })?;
        if format == Format::Json {
            println!(
                "{}",
                serde_json::to_string_pretty(&types).expect("plain fields")
            );
            return Ok(());
        }
        println!(
            "Sampled {} keys",
            types.values().map(|sizes| sizes.keys).sum::<u64>()
        );
        for (
            name,
            TypeSizes {
                keys,
                unit,
                total,
                biggest_size,
                biggest_key,
            },
        ) in &types
        {
            let name = name.escape_debug();
            let mean = *total as f64 / *keys as f64;
            println!(
                "Biggest {name} found \"{biggest_key}\" has {biggest_size} {unit} ({keys} keys, \
                 total {total}, average {mean:.2})"
            );
        }
        Ok(())
    }

    /// Visits the keys of each `SCAN` reply, with their server. A key may be visited more than
    /// once.
    pub(super) fn for_each_page(
        &self,
        links: &mut [Link],
        mut visit: impl FnMut(&mut Link, &[&[u8]]) -> Result<(), ToolError>,
    ) -> Result<(), ToolError> {
        links
            .iter_mut()
            .try_for_each(|link| self.scan_server(link, &mut visit))
    }

    fn scan_server(
        &self,
        link: &mut Link,
        mut visit: impl FnMut(&mut Link, &[&[u8]]) -> Result<(), ToolError>,
    ) -> Result<(), ToolError> {
        let mut cursor = b"0".to_vec();
        let count = self.count.to_string();
        loop {
            let page = reply::checked(link.call(&[
                &b"SCAN"[..],
                &cursor,
                b"MATCH",
                self.pattern,
                b"COUNT",
                count.as_bytes(),
            ])?)?;
            let [Value::Bulk(next), Value::Array(keys)] = reply::parts(&page) else {
                return Err(ToolError::Refused("unexpected reply to SCAN".to_owned()));
            };
            let keys: Vec<&[u8]> = keys
                .iter()
                .filter_map(|key| {
                    if let Value::Bulk(key) = key {
                        Some(&key[..])
                    } else {
                        None
                    }
                })
                .collect();
            visit(link, &keys)?;
            if next == b"0" {
                return Ok(());
            }
            cursor.clone_from(next);
            std::thread::sleep(self.interval);
        }
    }
}

fn measure(
    link: &mut Link,
    keys: &[&[u8]],
    by_memory: bool,
    types: &mut BTreeMap<String, TypeSizes>,
) -> Result<(), ToolError> {
    let mut requests = Vec::new();
    keys.iter()
        .for_each(|key| put_request(&mut requests, &[b"TYPE", key]));
    let replies = link.pipeline(&requests, keys.len())?;
    requests.clear();
    let mut typed = Vec::new();
    for (&key, reply) in keys.iter().zip(replies) {
        let name = reply::text(&reply::checked(reply)?).unwrap_or_default();
        let (request, unit): (&[&[u8]], _) = match (name.as_str(), by_memory) {
            ("none", _) => continue,
            ("string", false) => (&[b"STRLEN", key], "bytes"),
            ("list", false) => (&[b"LLEN", key], "items"),
            ("set", false) => (&[b"SCARD", key], "members"),
            ("zset", false) => (&[b"ZCARD", key], "members"),
            ("hash", false) => (&[b"HLEN", key], "fields"),
            ("stream", false) => (&[b"XLEN", key], "entries"),
            _ => (&[b"MEMORY", b"USAGE", key], "bytes"),
        };
        put_request(&mut requests, request);
        typed.push((key, name, unit));
    }
    for (reply, (key, name, unit)) in link
        .pipeline(&requests, typed.len())?
        .into_iter()
        .zip(typed)
    {
        // The key may have been replaced or deleted since TYPE.
        if matches!(&reply, Value::Error(text) if Code::of(text) == Code::WrongType) {
            continue;
        }
        let Some(size) = reply::number(&reply::checked(reply)?).map(i64::unsigned_abs) else {
            continue;
        };
        let sizes = types.entry(name).or_insert_with(|| TypeSizes {
            unit,
            ..TypeSizes::default()
        });
        if sizes.keys == 0 || size > sizes.biggest_size {
            sizes.biggest_size = size;
            sizes.biggest_key = key.escape_ascii().to_string();
        }
        sizes.keys += 1;
        sizes.total = sizes.total.saturating_add(size);
    }
    Ok(())
}
