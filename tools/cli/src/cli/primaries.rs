//! Finds the primaries of a cluster, so that `-c` covers all keys.

use crate::info::Info;
use crate::link::Link;
use crate::{ToolError, reply};
use client::Endpoint;
use std::ops::RangeInclusive;
use wire::slot::{SLOT_COUNT, Slot};
use wire::{Code, Redirect, Value};

/// Ranges of slots with the addresses that their primaries announce, in order. Empty for a server
/// that is no cluster.
pub(super) type Layout = Vec<(RangeInclusive<u16>, Endpoint)>;

/// One connection to each primary.
pub(super) struct Primaries {
    /// There is at least one.
    pub(super) links: Vec<Link>,
    layout: Layout,
}

impl Primaries {
    /// Fails unless every slot has a primary that can be reached.
    pub(super) fn discover(
        endpoint: &Endpoint,
        connect: impl Fn(&Endpoint) -> Result<Link, ToolError>,
    ) -> Result<Primaries, ToolError> {
        let mut seed = connect(endpoint)?;
        // Only Corewheel's per-core ports have this field. They serve one core and one database.
        let main_port = server_info(&mut seed)?
            .get("main_port")
            .map(|port| format!(":{port}"));
        if let Some(main) = main_port.and_then(|port| endpoint.redirected(&port)) {
            seed = connect(&main)?;
        }
        let layout = read_layout(&mut seed)?;
        if layout.is_empty() {
            let links = vec![seed];
            return Ok(Primaries { links, layout });
        }
        let mut announced = Vec::new();
        let mut endpoints = Vec::new();
        for (slots, primary) in &layout {
            if !announced.contains(&primary) {
                announced.push(primary);
                let endpoint = main_endpoint(&mut seed, slots, primary)?;
                if !endpoints.contains(&endpoint) {
                    endpoints.push(endpoint);
                }
            }
        }
        let links = endpoints.iter().map(connect).collect::<Result<_, _>>()?;
        Ok(Primaries { links, layout })
    }

    /// Whether the connections are open, and no slot has changed its primary.
    pub(super) fn is_current(&mut self) -> Result<bool, ToolError> {
        if self.links.iter_mut().any(Link::is_closed) {
            return Ok(false);
        }
        if self.layout.is_empty() {
            return Ok(true);
        }
        // Nodes may name each other by different hosts, so only the ranges of each are compared.
        let shape = |layout: &Layout| {
            let owner = |of: &Endpoint| layout.iter().position(|(_, other)| other == of);
            let ranges = layout.iter();
            Vec::from_iter(ranges.map(|(slots, primary)| (slots.clone(), owner(primary))))
        };
        Ok(shape(&read_layout(&mut self.links[0])?) == shape(&self.layout))
    }
}

/// Empty if the user may not run `INFO`.
fn server_info(link: &mut Link) -> Result<Info, ToolError> {
    let text = reply::text(&link.call(&["INFO"])?);
    Ok(Info::parse(&text.unwrap_or_default()))
}

/// Whether other servers have some of the keys, as far as `INFO` shows.
pub(super) fn has_only_some_keys(link: &mut Link) -> Result<bool, ToolError> {
    let info = server_info(link)?;
    Ok(info.is("cluster_enabled", "1") || info.get("sharding_group1").is_some())
}

fn read_layout(link: &mut Link) -> Result<Layout, ToolError> {
    let failed = |why: &str| ToolError::Refused(format!("cannot find the primaries: {why}"));
    let reply = link.call(&["CLUSTER", "SLOTS"])?;
    if let Value::Error(text) = &reply {
        // A single server has no such command, or replies that it is no cluster.
        let is_single = Code::of(text) == Code::Generic && !has_only_some_keys(link)?;
        return match is_single {
            true => Ok(Layout::new()),
            false => Err(failed(&format!("CLUSTER SLOTS failed: {text}"))),
        };
    }
    let ranges = reply::parts(&reply).iter();
    let ranges = ranges.map(|range| parse_range(link.endpoint(), range));
    let mut layout: Layout = ranges
        .collect::<Option<_>>()
        .ok_or_else(|| failed("unexpected reply to CLUSTER SLOTS"))?;
    layout.sort_by_key(|(slots, _)| *slots.start());
    let assigned: usize = layout.iter().map(|(slots, _)| slots.len()).sum();
    match usize::from(SLOT_COUNT).saturating_sub(assigned) {
        0 => Ok(layout),
        missing => Err(failed(&format!(
            "{missing} slots have none; leave out -c to use one server"
        ))),
    }
}

fn parse_range(seed: &Endpoint, range: &Value) -> Option<(RangeInclusive<u16>, Endpoint)> {
    let [first, last, primary, ..] = reply::parts(range) else {
        return None;
    };
    let [host, port, ..] = reply::parts(primary) else {
        return None;
    };
    let slot = |value| {
        u16::try_from(reply::number(value)?)
            .ok()
            .filter(|slot| *slot < SLOT_COUNT)
    };
    let slots = slot(first)?..=slot(last)?;
    // A server that does not know its own host gives none.
    let host = reply::text(host).unwrap_or_default();
    let primary = seed.redirected(&format!("{host}:{}", reply::number(port)?))?;
    (!slots.is_empty()).then_some((slots, primary))
}

/// Where `seed` sends a client for `slots`. Corewheel announces per-core ports, but its main port
/// redirects to the leader's main port, which serves all cores and databases.
fn main_endpoint(
    seed: &mut Link,
    slots: &RangeInclusive<u16>,
    announced: &Endpoint,
) -> Result<Endpoint, ToolError> {
    let mut keys = (0u32..).map(|number| number.to_string());
    let key = keys.find(|key| slots.contains(&Slot::of(key.as_bytes()).0));
    let key = key.expect("every slot has a key");
    let Value::Error(text) = seed.call(&["EXISTS", &key])? else {
        return Ok(seed.endpoint().clone());
    };
    Ok(match Redirect::parse(&text) {
        // Only the owner of a slot sends `ASK`.
        Some(redirect) if redirect.is_ask => seed.endpoint().clone(),
        Some(redirect) => seed.endpoint().follow(&redirect),
        // The user may be limited to other keys.
        None => announced.clone(),
    })
}
