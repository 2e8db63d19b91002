//! Finds the primaries of a deployment and their slots, on a connection of its own.

use crate::ToolError;
use crate::reply::{items, text, value_of};
use crate::server::{Server, field, is_sentinel};
use client::Endpoint;
use shards::Slot;
use std::ops::RangeInclusive;
use upstream::{Answer, Peer};
use wire::error::Redirect;
use wire::slot::SLOT_COUNT;

/// Ranges of slots with their primaries.
type Ranges = Vec<(RangeInclusive<usize>, Endpoint)>;

pub(super) struct Layout {
    /// There is at least one. Some may have no slots.
    pub(super) primaries: Vec<Endpoint>,
    /// `None` if the only primary serves all keys.
    pub(super) ranges: Option<Ranges>,
}

enum Kind {
    /// The seeds are Sentinels that monitor a primary of this name.
    Sentinel(Vec<u8>),
    RedisCluster,
    /// Corewheel's main ports, which serve all databases and all cores.
    Corewheel {
        /// The last reply to `CLUSTER SLOTS`, which names per-core ports, and the same ranges with
        /// main ports.
        known: Option<(Ranges, Ranges)>,
    },
}

pub(super) struct Locator {
    kind: Kind,
    /// The servers that can be asked, starting with the current one.
    seeds: Vec<Endpoint>,
    /// The connection to the first seed.
    peer: Option<Peer>,
}

impl Locator {
    /// `None` if `peer`, whose `INFO server` is `info`, holds all the data and cannot fail over.
    pub(super) fn detect(
        server: &Server,
        peer: &mut Peer,
        info: &str,
    ) -> Result<Option<Locator>, ToolError> {
        let mut seeds = server.seeds().to_vec();
        let mode = field(info, "redis_mode").or(field(info, "server_mode"));
        let kind = if let Some(name) = server.sentinel_name() {
            Kind::Sentinel(name.into())
        } else if is_sentinel(info) {
            Kind::Sentinel(only_monitored_name(peer)?)
        } else if field(info, "corewheel_version").is_some() {
            if mode != Some("cluster") && !is_member(&peer.info("replication")?) {
                return Ok(None);
            }
            seeds[0] = main_port_of(&seeds[0], info);
            Kind::Corewheel { known: None }
        } else if mode == Some("cluster") {
            Kind::RedisCluster
        } else {
            return Ok(None);
        };
        Ok(Some(Locator {
            kind,
            seeds,
            peer: None,
        }))
    }

    /// Asks each seed in turn until one knows the layout.
    pub(super) fn read(&mut self, server: &Server, role: &str) -> Result<Layout, ToolError> {
        let mut first_error = None;
        // Asking a seed may add others.
        let mut asked = 0;
        while asked < self.seeds.len() {
            match self.ask(server, role) {
                Ok(layout) => return Ok(layout),
                Err(error) => _ = first_error.get_or_insert(error),
            }
            self.ask_another();
            asked += 1;
        }
        Err(first_error.expect("there is a seed"))
    }

    pub(super) fn ask_another(&mut self) {
        self.peer = None;
        self.seeds.rotate_left(1);
    }

    fn ask(&mut self, server: &Server, role: &str) -> Result<Layout, ToolError> {
        let seed = self.seeds[0].clone();
        let mut peer = match (self.peer.take(), &self.kind) {
            (Some(peer), _) => peer,
            (None, Kind::Sentinel(_)) => server.open_sentinel(&seed)?,
            (None, _) => server.open_at(role, &seed)?,
        };
        let mut others = Vec::new();
        let layout = match &mut self.kind {
            Kind::Sentinel(name) => ask_sentinel(&mut peer, &seed, name, &mut others),
            Kind::RedisCluster => ask_cluster(&mut peer, &seed, &mut others),
            Kind::Corewheel { known } => ask_corewheel(&mut peer, &seed, known, &mut others),
        };
        for other in others {
            if !self.seeds.contains(&other) {
                self.seeds.push(other);
            }
        }
        self.peer = layout.is_ok().then_some(peer);
        layout
    }
}

fn is_member(replication_info: &str) -> bool {
    let mut lines = replication_info.lines();
    lines.any(|line| line.starts_with("replica_set_"))
}

/// The main port of the Corewheel server at `endpoint`, which may be a per-core port.
fn main_port_of(endpoint: &Endpoint, info: &str) -> Endpoint {
    field(info, "main_port")
        .and_then(|port| endpoint.redirected(&format!(":{port}")))
        .unwrap_or_else(|| endpoint.clone())
}

fn only_monitored_name(sentinel: &mut Peer) -> Result<Vec<u8>, ToolError> {
    let primaries = sentinel.demand(&[b"SENTINEL", b"MASTERS"])?;
    let names: Vec<&[u8]> = items(&primaries)
        .iter()
        .filter_map(|primary| text(value_of(primary, "name")?))
        .collect();
    if let [name] = names[..] {
        return Ok(name.to_vec());
    }
    Err(ToolError::usage(format!(
        "the {} is a Sentinel that monitors {} primaries ({}); name one as \
         redis+sentinel://HOST:PORT/NAME",
        sentinel.name,
        names.len(),
        names.join(&b", "[..]).escape_ascii()
    )))
}

fn ask_sentinel(
    sentinel: &mut Peer,
    seed: &Endpoint,
    name: &[u8],
    others: &mut Vec<Endpoint>,
) -> Result<Layout, ToolError> {
    let address = sentinel.demand(&[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", name])?;
    let primary = match items(&address) {
        [host, port] => endpoint_of(seed, host, port),
        _ => None,
    };
    let primary = primary.ok_or_else(|| {
        ToolError::new(format!(
            "the {} knows no primary named \"{}\"",
            sentinel.name,
            name.escape_ascii()
        ))
    })?;
    others.extend(listed(sentinel, seed, &[b"SENTINEL", b"SENTINELS", name])?);
    Ok(Layout {
        primaries: vec![primary],
        ranges: None,
    })
}

/// The addresses in a reply of Sentinel that lists servers. There are none if it is an error.
fn listed(peer: &mut Peer, seed: &Endpoint, args: &[&[u8]]) -> Result<Vec<Endpoint>, ToolError> {
    let servers = peer.call(args)?;
    let address = |server| endpoint_of(seed, value_of(server, "ip")?, value_of(server, "port")?);
    Ok(items(&servers).iter().filter_map(address).collect())
}

fn ask_cluster(
    peer: &mut Peer,
    seed: &Endpoint,
    others: &mut Vec<Endpoint>,
) -> Result<Layout, ToolError> {
    let ranges = read_slots(peer, seed, others)?;
    let mut primaries = distinct_primaries(&ranges);
    // A new primary receives keys before it owns their slot.
    if let Answer::Bulk(nodes) = peer.call(&[b"CLUSTER", b"NODES"])? {
        let nodes = String::from_utf8_lossy(&nodes);
        for empty in nodes.lines().filter_map(|line| empty_primary(seed, line)) {
            if !primaries.contains(&empty) {
                primaries.push(empty);
            }
        }
    }
    if primaries.is_empty() {
        primaries.push(seed.clone());
    }
    Ok(Layout {
        primaries,
        ranges: Some(ranges),
    })
}

/// The node in a line of `CLUSTER NODES`, if it is a healthy primary without slots.
fn empty_primary(seed: &Endpoint, line: &str) -> Option<Endpoint> {
    let columns: Vec<&str> = line.split(' ').collect();
    let [_id, address, flags, _, _, _, _, _, slots @ ..] = &columns[..] else {
        return None;
    };
    // Brackets mark a slot that is being moved.
    let has_slots = slots.iter().any(|range| !range.starts_with('['));
    if has_slots || !matches!(*flags, "master" | "myself,master") {
        return None;
    }
    seed.redirected(address.split('@').next()?)
}

/// Reads `CLUSTER SLOTS`, and adds all nodes in it to `nodes`.
fn read_slots(
    peer: &mut Peer,
    seed: &Endpoint,
    nodes: &mut Vec<Endpoint>,
) -> Result<Ranges, ToolError> {
    let reply = peer.call(&[b"CLUSTER", b"SLOTS"])?;
    if let Answer::Error(text) = &reply {
        let advice = "a cluster's primaries are found with CLUSTER SLOTS";
        return Err(peer.refused(&format!("{text}; {advice}")).into());
    }
    let mut ranges = Vec::new();
    for range in items(&reply) {
        let [Answer::Integer(first), Answer::Integer(last), servers @ ..] = items(range) else {
            return Err(peer.nonsense().into());
        };
        let servers = servers.iter().map(|server| match items(server) {
            [host, port, ..] => endpoint_of(seed, host, port),
            _ => None,
        });
        let servers: Vec<Option<Endpoint>> = servers.collect();
        let is_valid = 0 <= *first && first <= last && *last < SLOT_COUNT.into();
        let Some(Some(primary)) = servers.first().filter(|_| is_valid) else {
            return Err(peer.nonsense().into());
        };
        ranges.push((*first as usize..=*last as usize, primary.clone()));
        nodes.extend(servers.into_iter().flatten());
    }
    Ok(ranges)
}

fn distinct_primaries(ranges: &Ranges) -> Vec<Endpoint> {
    let mut primaries = Vec::new();
    for (_, primary) in ranges {
        if !primaries.contains(primary) {
            primaries.push(primary.clone());
        }
    }
    primaries
}

fn ask_corewheel(
    peer: &mut Peer,
    seed: &Endpoint,
    known: &mut Option<(Ranges, Ranges)>,
    others: &mut Vec<Endpoint>,
) -> Result<Layout, ToolError> {
    let info = peer.info("replication")?;
    if is_member(&info) {
        // Unlike `INFO`, these replies have the TLS ports for a TLS client.
        let leaders = peer.call(&[b"SENTINEL", b"MASTERS"])?;
        let leader = items(&leaders).first();
        if let Some(name) = leader.and_then(|leader| text(value_of(leader, "name")?)) {
            others.extend(listed(peer, seed, &[b"SENTINEL", b"SENTINELS", name])?);
        }
        if field(&info, "role") != Some("master") {
            if leader.is_none()
                && let Some((host, port)) =
                    field(&info, "master_host").zip(field(&info, "master_port"))
            {
                others.extend(seed.redirected(&format!("{host}:{port}")));
            }
            return Err(ToolError::new(format!(
                "the {} is a follower, and its leader cannot be reached",
                peer.name
            )));
        }
    }
    if field(&info, "sharding_group1").is_none() {
        return Ok(Layout {
            primaries: vec![seed.clone()],
            ranges: None,
        });
    }
    let core_ranges = read_slots(peer, seed, &mut Vec::new())?;
    let ranges = match known.take() {
        Some((before, ranges)) if before == core_ranges => ranges,
        _ => with_main_ports(peer, seed, &core_ranges)?,
    };
    *known = Some((core_ranges, ranges.clone()));
    let mut primaries = distinct_primaries(&ranges);
    if primaries.is_empty() {
        primaries.push(seed.clone());
    }
    others.extend(primaries.iter().cloned());
    Ok(Layout {
        primaries,
        ranges: Some(ranges),
    })
}

/// Asks for a key of each range. A main port redirects to the main port of the key's leader.
fn with_main_ports(peer: &mut Peer, seed: &Endpoint, ranges: &Ranges) -> Result<Ranges, ToolError> {
    let mut found = Vec::new();
    for (slots, _) in ranges {
        let mut keys = (0u32..).map(|number| number.to_string());
        let key = keys.find(|key| slots.contains(&usize::from(Slot::of(key.as_bytes()).0)));
        let key = key.expect("every slot has a key");
        let leader = match peer.call(&[b"EXISTS", key.as_bytes()])? {
            Answer::Error(text) => match Redirect::parse(&text) {
                Some(redirect) => seed.follow(&redirect),
                None => return Err(peer.refused(&text).into()),
            },
            _ => seed.clone(),
        };
        found.push((slots.clone(), leader));
    }
    Ok(found)
}

/// A server that does not know its own host gives none, which means that of `seed`.
fn endpoint_of(seed: &Endpoint, host: &Answer, port: &Answer) -> Option<Endpoint> {
    let host = std::str::from_utf8(text(host).unwrap_or_default()).ok()?;
    let port = match port {
        Answer::Integer(port) => port.to_string(),
        other => String::from_utf8(text(other)?.to_vec()).ok()?,
    };
    seed.redirected(&format!("{host}:{port}"))
}
