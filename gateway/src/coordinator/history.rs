//! Merges the stores' logs and watches under a cursor, which holds the next offset of each store.

use super::Result;
use super::request::{ITEMS_MAX, PAGE_BYTES, Request};
use super::stores::{Stores, parse};
use crate::machines::bad_request;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const DEFAULT_LIMIT: usize = 1000;
/// A longer wait reads the stores in between, so that its cursor stays ahead of compaction.
const WAIT_MAX: Duration = Duration::from_secs(5);

pub(super) fn cursor(offsets: impl IntoIterator<Item = u64>) -> String {
    offsets
        .into_iter()
        .map(|offset| offset.to_string())
        .collect::<Vec<_>>()
        .join("-")
}

/// Decodes a cursor. 0 stands for the oldest retained offset of every store.
pub(super) fn offsets(cursor: &str, count: usize) -> Result<Vec<u64>> {
    let offsets = if cursor == "0" {
        Some(vec![0; count])
    } else {
        cursor
            .split('-')
            .map(|offset| offset.parse().ok())
            .collect()
    };
    let invalid = || {
        bad_request(format!(
            "the namespace has {count} stores, so the offset must be 0 or a cursor from \
             `next_offset`"
        ))
    };
    offsets
        .filter(|offsets| offsets.len() == count)
        .ok_or_else(invalid)
}

#[derive(Deserialize)]
struct Page {
    #[serde(alias = "events")]
    records: Vec<Box<RawValue>>,
    next_offset: Option<u64>,
    #[serde(default)]
    has_more: bool,
}

#[derive(Deserialize)]
struct Position {
    #[serde(alias = "wal_offset")]
    offset: u64,
    time: u64,
}

struct Reader {
    request: Request,
    limit: usize,
    /// Empty until it is known.
    next: Vec<u64>,
    has_more: bool,
}

impl Reader {
    fn new(mut request: Request, count: usize) -> Result<Reader> {
        let next = request
            .take("FROM")?
            .map(|cursor| offsets(&cursor, count))
            .transpose()?
            .unwrap_or_default();
        Ok(Reader {
            limit: request
                .take_number("LIMIT")?
                .unwrap_or(DEFAULT_LIMIT)
                .min(ITEMS_MAX),
            request,
            next,
            has_more: false,
        })
    }

    fn request(&self, store: usize, limit: usize) -> Request {
        self.request
            .with("FROM", self.next.get(store))
            .with("LIMIT", Some(limit))
    }

    /// Returns the next items, separated by commas.
    async fn read(&mut self, stores: &Stores) -> Result<String> {
        let pages = stores
            .ask_each(|store| self.request(store, stores.page_limit(self.limit)).to(store))
            .await?;
        self.merge(&pages)
    }

    /// Takes the oldest items first, in each store's own order, and advances the cursor past those
    /// that fit.
    fn merge(&mut self, pages: &[Page]) -> Result<String> {
        let queues = pages.iter().map(|page| {
            page.records
                .iter()
                .map(|item| Ok((parse(item.get())?, item.get())))
                .collect()
        });
        let mut queues = queues.collect::<Result<Vec<VecDeque<(Position, &str)>>>>()?;
        let mut items = Vec::new();
        let mut bytes = 0;
        while items.len() < self.limit
            && bytes < PAGE_BYTES
            && let Some((_, store)) = queues
                .iter()
                .enumerate()
                .filter_map(|(store, queue)| Some((queue.front()?.0.time, store)))
                .min()
            && let Some((_, item)) = queues[store].pop_front()
        {
            bytes += item.len();
            items.push(item.replacen('{', &format!(r#"{{"store":{store},"#), 1));
        }
        self.next.resize(pages.len(), 0);
        for ((next, page), queue) in self.next.iter_mut().zip(pages).zip(&queues) {
            *next = queue
                .front()
                .map(|(position, _)| position.offset)
                .or(page.next_offset)
                .unwrap_or(*next);
        }
        self.has_more = pages
            .iter()
            .zip(&queues)
            .any(|(page, queue)| page.has_more || !queue.is_empty());
        Ok(items.join(","))
    }
}

pub(super) async fn log(stores: &Stores, request: Request) -> Result<String> {
    let mut reader = Reader::new(request, stores.count)?;
    let records = reader.read(stores).await?;
    // As with one store, an empty last page has no offset.
    let next =
        serde_json::json!((reader.has_more || !records.is_empty()).then(|| cursor(reader.next)));
    Ok(format!(
        r#"{{"records":[{records}],"next_offset":{next},"has_more":{}}}"#,
        reader.has_more
    ))
}

pub(super) async fn watch(stores: &Stores, mut request: Request) -> Result<String> {
    let wait = request.take_number("BLOCK")?.map_or(Duration::ZERO, |ms| {
        if ms == 0 {
            Duration::MAX
        } else {
            Duration::from_millis(ms as u64)
        }
    });
    let mut reader = Reader::new(request, stores.count)?;
    let started = Instant::now();
    loop {
        let events = reader.read(stores).await?;
        let left = wait.saturating_sub(started.elapsed()).min(WAIT_MAX);
        if !events.is_empty() || left.is_zero() || reader.limit == 0 {
            return Ok(format!(
                r#"{{"events":[{events}],"next_offset":"{}"}}"#,
                cursor(reader.next)
            ));
        }
        timeout(
            left,
            stores.wait_for_any(|store| reader.request(store, 1).with("BLOCK", Some(0)).to(store)),
        )
        .await
        .unwrap_or(Ok(()))?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cursor_stops_at_the_first_item_left_out() {
        let request =
            Request::parse("SM.LOG FROM 2-7-9 LIMIT 2".split(' ').map(str::as_bytes)).unwrap();
        let pages = [
            r#"{"records":[{"offset":2,"time":20},{"offset":4,"time":1}],"next_offset":5}"#,
            r#"{"records":[{"offset":7,"time":10}],"next_offset":8}"#,
            r#"{"records":[],"next_offset":null}"#,
        ];
        let mut reader = Reader::new(request, 3).unwrap();
        let items = reader
            .merge(&pages.map(|page| parse(page).unwrap()))
            .unwrap();
        assert_eq!(
            items,
            r#"{"store":1,"offset":7,"time":10},{"store":0,"offset":2,"time":20}"#
        );
        assert_eq!(
            (cursor(reader.next).as_str(), reader.has_more),
            ("4-8-9", true)
        );
    }
}
