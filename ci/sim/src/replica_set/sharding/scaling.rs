//! Measures what a request costs one group as the cluster grows.
//!
//! Groups share no work on the request path, so only the first is loaded. It also stores the map,
//! and so has the most background work.

use super::{Cluster, MS, Mix, Report};
use crate::{Client, MAIN};
use shards::{PartitionId, Slot};

const GROUP_SIZE: usize = 3;
/// The longest period of the background calls between groups.
const SECONDS: u64 = 2;
/// A pipeline has one `SET` per nine `GET`s.
const PIPELINE_DEPTH: u64 = 20;

/// The work of the first group's nodes.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The simulated time.
    pub seconds: u64,
    /// Requests answered.
    pub requests: u64,
    /// Socket writes to other members of the group.
    pub messages_within: u64,
    /// Socket writes to other groups.
    pub messages_across: u64,
}

/// Builds a cluster of three-node groups, calls `on_start`, and runs the load.
pub fn measure_cost(
    groups: u16,
    requests_per_second: u64,
    on_start: impl FnOnce(),
) -> Result<Cost, String> {
    let mut cluster = Cluster::new(1, Report::default());
    cluster.world.is_uniform = true;
    (0..groups).try_for_each(|_| cluster.add_group(GROUP_SIZE, Mix::Idle))?;
    (1..groups).try_for_each(|group| cluster.complete_move(group, &[PartitionId(group)]))?;
    let keys = (0..)
        .map(|n| format!("key:{n:012}"))
        .filter(|key| PartitionId::of(Slot::of(key.as_bytes())).0 >= 64);
    let mut keys = keys.take(999).cycle();
    let (leader, process) = cluster.leader(0).ok_or("no leader")?;
    let mut client = Client::connect(&process.machine, MAIN.parse().expect("an address"));
    let mut requests = 0;

    on_start();
    cluster.world.measured_nodes = GROUP_SIZE;
    cluster.world.network.writes.take();
    let start_ns = cluster.now_ns();
    let pipelines_per_second = requests_per_second / PIPELINE_DEPTH;
    for sent in 1..=SECONDS * pipelines_per_second {
        for (index, key) in (0..PIPELINE_DEPTH).zip(&mut keys) {
            client.send(&if index % 10 == 0 {
                format!("SET {key} {key}")
            } else {
                format!("GET {key}")
            });
        }
        client.pump();
        cluster.world.nodes[leader]
            .process
            .as_mut()
            .ok_or("the leader stopped")?
            .schedule();
        cluster.run_for(
            (start_ns + sent * 1000 * MS / pipelines_per_second).saturating_sub(cluster.now_ns()),
        )?;
        requests += std::iter::from_fn(|| client.take_reply())
            .filter(|reply| !reply.to_string().starts_with('-'))
            .count() as u64;
    }
    let writes = cluster.world.network.writes.take();
    let sum = |is_within| {
        writes
            .iter()
            .filter(|((from, to), _)| *from < GROUP_SIZE && (*to < GROUP_SIZE) == is_within)
            .map(|(_, n)| n)
            .sum::<u64>()
    };
    Ok(Cost {
        seconds: SECONDS,
        requests,
        messages_within: sum(true),
        messages_across: sum(false),
    })
}
