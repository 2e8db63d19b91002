//! Merges the stores' lists of instances and machines, which are ordered by name.

use super::Result;
use super::request::{ITEMS_MAX, PAGE_BYTES, Request};
use super::stores::{Stores, column};
use crate::machines::bad_request;
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

const DEFAULT_LIMIT: usize = 100;
/// Skipped instances have to be read.
const SKIP_MAX: usize = 100_000;

#[derive(Deserialize)]
struct Page {
    #[serde(alias = "instances")]
    items: Vec<Json>,
    #[serde(default)]
    total: u64,
    has_more: bool,
}

/// Merges pages by their items' member `key`. The result ends where the first incomplete page does,
/// so that it has no gap.
fn merge(pages: Vec<Page>, key: &str) -> Page {
    let end = pages
        .iter()
        .filter(|page| page.has_more)
        .filter_map(|page| page.items.last()?[key].as_str())
        .min()
        .map(str::to_owned);
    let total = pages.iter().map(|page| page.total).sum();
    let has_more = pages.iter().any(|page| page.has_more);
    let mut items: Vec<Json> = pages.into_iter().flat_map(|page| page.items).collect();
    items.retain(|item| end.is_none() || item[key].as_str() <= end.as_deref());
    items.sort_by(|a, b| a[key].as_str().cmp(&b[key].as_str()));
    Page {
        items,
        total,
        has_more,
    }
}

pub(super) async fn instances(stores: &Stores, mut request: Request) -> Result<String> {
    let mut after = request.take("AFTER")?;
    let mut skip = request.take_number("SKIP")?.unwrap_or(0);
    let limit = request
        .take_number("LIMIT")?
        .unwrap_or(DEFAULT_LIMIT)
        .min(ITEMS_MAX);
    if skip > SKIP_MAX {
        return Err(bad_request(format!(
            "SKIP is limited to {SKIP_MAX} in a namespace with several stores; use AFTER"
        )));
    }
    let mut listed = Vec::new();
    let mut bytes = 0;
    loop {
        let wanted = (skip + limit - listed.len()).min(ITEMS_MAX);
        let request = request
            .with("AFTER", after)
            .with("LIMIT", Some(stores.page_limit(wanted)));
        let Page {
            items,
            total,
            has_more,
        } = merge(stores.ask_each(|store| request.to(store)).await?, "id");
        after = items
            .last()
            .and_then(|item| item["id"].as_str())
            .map(str::to_owned);
        let skipped = skip.min(items.len());
        skip -= skipped;
        let mut items = items.into_iter().skip(skipped).peekable();
        while let Some(item) = items.next_if(|_| listed.len() < limit && bytes < PAGE_BYTES) {
            bytes += item.to_string().len();
            listed.push(item);
        }
        if !has_more || (skip == 0 && listed.len() == limit) || bytes >= PAGE_BYTES {
            return Ok(json!({
                "instances": listed,
                "total": total,
                "has_more": has_more || items.peek().is_some()
            })
            .to_string());
        }
    }
}

pub(super) async fn machines(stores: &Stores, request: &Request) -> Result<String> {
    let Page {
        items, has_more, ..
    } = merge(stores.ask_each(|store| request.to(store)).await?, "machine");
    let combine = |copies: &[Json]| {
        json!({
            "machine": copies[0]["machine"],
            "versions": copies[0]["versions"],
            "instances": column(copies, "instances").sum::<u64>()
        })
    };
    let items: Vec<Json> = items
        .chunk_by(|a, b| a["machine"] == b["machine"])
        .map(combine)
        .collect();
    Ok(json!({"items": items, "has_more": has_more}).to_string())
}

pub(super) async fn counts(stores: &Stores, request: &Request) -> Result<String> {
    let replies: Vec<Json> = stores.ask_each(|store| request.to(store)).await?;
    let mut states = BTreeMap::<&str, u64>::new();
    for (state, count) in replies
        .iter()
        .filter_map(|reply| reply["states"].as_object())
        .flatten()
    {
        *states.entry(state).or_default() += count.as_u64().unwrap_or(0);
    }
    Ok(json!({"total": column(&replies, "total").sum::<u64>(), "states": states}).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_page_ends_before_the_first_possible_gap() {
        let page = |ids: &str, has_more| Page {
            items: ids.chars().map(|id| json!({"id": id})).collect(),
            total: 5,
            has_more,
        };
        let merged = merge(
            vec![page("ad", true), page("bz", false), page("ce", true)],
            "id",
        );
        assert_eq!(
            (merged.items, merged.total, merged.has_more),
            (page("abcd", true).items, 15, true)
        );
    }
}
