//! The addresses at which clients reach the members of a replica set.
//!
//! A member advertises its core count and additional ports in its metadata.

use base::slot_map::{CORE_COUNT_MAX, CoreId, SlotMap};
use replication::{Health, Member, MemberId, Role, Status};
use shards::Slot;
use std::fmt;
use std::net::SocketAddr;

/// The metadata key for a member's number of cores.
pub const CORES_KEY: &str = "cores";
/// The prefix of the metadata keys for port numbers.
pub const PORT_KEY: &str = "port:";

/// A hostname or IP address, and a port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Address {
    /// Without the brackets of an IPv6 address.
    pub host: String,
    pub port: u16,
}

impl Address {
    /// Parses `HOST:PORT`. Rejects wildcards, and characters that would break an `INFO` or
    /// `CLUSTER NODES` line.
    pub(crate) fn parse(text: &str) -> Option<Address> {
        let (host, port) = match text.parse::<SocketAddr>() {
            Ok(address) if address.ip().is_unspecified() => return None,
            Ok(address) => (address.ip().to_string(), address.port()),
            Err(_) => {
                let is_name = |host: &str| {
                    host.bytes()
                        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
                };
                let (host, port) = text
                    .split_once(':')
                    .filter(|(host, _)| (1..=253).contains(&host.len()) && is_name(host))?;
                (host.to_owned(), port.parse().ok()?)
            }
        };
        (port != 0).then_some(Address { host, port })
    }

    /// The member's main port, or its TLS port for a client that uses TLS.
    pub fn of_member(member: &Member, is_tls: bool) -> Address {
        let main = Address::parse(&member.info.client_address).unwrap_or_default();
        Address {
            port: port(member, "tls").filter(|_| is_tls).unwrap_or(main.port),
            ..main
        }
    }

    /// The port of one of the cores in [`slot_map`].
    pub fn of_core(member: &Member, core: CoreId) -> Address {
        let main = Address::of_member(member, false);
        Address {
            port: port(member, "cluster").map_or(main.port, |first| first.saturating_add(core.0)),
            ..main
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { host, port } = self;
        if host.contains(':') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

/// The host and port at which the leader serves a slot, if a leader is known.
pub fn moved_address(status: &Status, slot: Slot) -> Option<(String, u16)> {
    let leader = status.leader()?;
    let Address { host, port } = Address::of_core(leader, slot_map(leader).core_of(slot));
    Some((host, port))
}

/// How Cluster clients see a member's slots. Without per-core ports, it appears to have one core.
pub fn slot_map(member: &Member) -> SlotMap {
    let cores = port(member, "cluster")
        .and_then(|_| member.info.metadata.get(CORES_KEY)?.parse::<u16>().ok());
    SlotMap::new(cores.unwrap_or(1).clamp(1, CORE_COUNT_MAX))
}

fn port(member: &Member, name: &str) -> Option<u16> {
    member
        .info
        .metadata
        .get(&format!("{PORT_KEY}{name}"))?
        .parse()
        .ok()
}

/// The leader, or during an election the previous one. Sentinel and Cluster clients expect a failed
/// primary to stay listed.
pub fn last_leader(status: &Status) -> Option<&Member> {
    let id = status
        .leader
        .or(status.history.last().map(|election| election.leader))?;
    status.members.iter().find(|member| member.id == id)
}

/// The leader, if it is another node.
pub fn followed(status: &Status) -> Option<&Member> {
    status.leader().filter(|leader| leader.id != status.id)
}

/// The members that are listed for clients. A witness serves nothing.
pub fn data_members(members: &[Member]) -> impl Iterator<Item = &Member> {
    members.iter().filter(|member| !member.info.is_witness())
}

/// If this node leads, the members that replicate from it.
pub fn connected_followers(status: &Status) -> impl Iterator<Item = &Member> {
    data_members(&status.members).filter(|member| {
        status.role == Role::Leader && member.id != status.id && member.health == Health::Alive
    })
}

/// The number of voters that are alive, and of all voters.
pub fn voters(status: &Status) -> (usize, usize) {
    let voters = || {
        status
            .members
            .iter()
            .filter(|member| member.role != Role::Learner)
    };
    (
        voters()
            .filter(|member| member.health == Health::Alive)
            .count(),
        voters().count(),
    )
}

/// The region of each voter, as in `eu+eu+us`, with `?` for none. `None` if no member has a region.
pub fn voter_regions(members: &[Member]) -> Option<String> {
    members.iter().find_map(|member| member.info.region())?;
    let voters = members.iter().filter(|member| member.role != Role::Learner);
    let mut regions: Vec<&str> = voters
        .map(|member| member.info.region().unwrap_or("?"))
        .collect();
    regions.sort_unstable();
    Some(regions.join("+"))
}

/// Redis's default replica priority, or 0 for a member that cannot become leader.
pub fn sentinel_priority(member: &Member) -> u32 {
    if member.role == Role::Learner || member.info.is_witness() {
        0
    } else {
        100
    }
}

/// The 40-digit ID under which Redis clients know one core of a member.
pub fn node_id(member: MemberId, core: CoreId) -> String {
    format!("{member}{:024x}", core.0)
}
