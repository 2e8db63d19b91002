//! Definitions, settings, status, compaction and flushing over several stores.

use super::Result;
use super::history::{cursor, offsets};
use super::request::Request;
use super::stores::{Stores, column};
use serde_json::{Value as Json, json};

/// Runs a command in store 0, which decides between conflicting definitions, and then in the
/// others. A repeat completes a failed copy.
pub(super) async fn copy(stores: &Stores, request: &Request) -> Result<String> {
    let reply = stores.ask_one(request.to(0)).await?;
    stores
        .ask(1..stores.count, |store| request.to(store))
        .await
        .map(|_| reply)
}

pub(super) async fn status(stores: &Stores, request: &Request) -> Result<String> {
    let replies: Vec<Json> = stores.ask_each(|store| request.to(store)).await?;
    let mut status = replies[0].clone();
    for name in ["instances", "records", "bytes"] {
        status[name] = column(&replies, name).sum::<u64>().into();
    }
    for name in ["oldest_offset", "next_offset"] {
        status[name] = cursor(column(&replies, name)).into();
    }
    status["stores"] = stores.count.into();
    Ok(status.to_string())
}

pub(super) async fn compact(stores: &Stores, request: Request) -> Result<String> {
    let wanted = offsets(&request.head[1], stores.count)?;
    // A cursor names each store's next change, which an idle store does not have yet.
    let status = Request::parse([&b"SM.STATUS"[..]].into_iter())?;
    let ends: Vec<u64> = column(
        &stores.ask_each(|store| status.to(store)).await?,
        "next_offset",
    )
    .collect();
    let command = |store: usize| {
        let mut command = request.to(store);
        command[1] = (wanted[store] - u64::from(wanted[store] == ends[store])).to_string();
        command
    };
    Ok(
        json!({"oldest_offset": cursor(column(&stores.ask_each(command).await?, "oldest_offset"))})
            .to_string(),
    )
}

pub(super) async fn flush(stores: &Stores, request: &Request) -> Result<String> {
    let replies: Vec<Json> = stores.ask_each(|store| request.to(store)).await?;
    let is_done = replies.iter().all(|reply| reply["flushed"] == true);
    let instances = column(&replies, "instances_removed").sum::<u64>();
    Ok(json!({
        "flushed": is_done,
        "instances_removed": instances,
        "machines_removed": replies[0]["machines_removed"]
    })
    .to_string())
}
