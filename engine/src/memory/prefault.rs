//! The background thread that prefaults memory for all shards; see [`shards::Prefaulter`].

use config::placement::Layout;
use shards::Prefaulter;
use std::io;
use std::thread;

/// Starts the thread. It exits with the last shard, so it is never joined. `prefaulters` are in the
/// order of the cores.
pub(crate) fn start(prefaulters: Vec<Prefaulter>, layout: Layout) -> io::Result<()> {
    prefer_nodes(&prefaulters, &layout);
    thread::Builder::new()
        .name("ground".to_owned())
        .spawn(move || run(&prefaulters, &layout))
        .map(drop)
}

/// Keeps each arena on its owner's NUMA node, although this thread touches it first. A shard's
/// other memory is first touched by its owner.
fn prefer_nodes(prefaulters: &[Prefaulter], layout: &Layout) {
    let mut failure = None;
    for (prefaulter, node) in prefaulters.iter().zip(&layout.nodes) {
        if let Some(node) = *node
            && let Err(error) = prefaulter.prefer_node(node)
        {
            failure = Some((node, error));
        }
    }
    // Containers often forbid the call or some of the nodes, which only costs performance.
    if let Some((node, error)) = failure {
        tracing::warn!(
            node,
            %error,
            "cannot place a shard's memory on its NUMA node; allow mbind and that node's memory"
        );
    }
}

fn run(prefaulters: &[Prefaulter], layout: &Layout) {
    let isolated = if layout.has_spare_cpu {
        netio::placement::pin_thread(&layout.helper_cpus)
    } else {
        netio::placement::run_behind_others()
    };
    if let Err(error) = isolated {
        tracing::warn!(
            %error,
            "cannot isolate the prefault thread from the workers; memory prefaulting is disabled"
        );
        return;
    }
    for prefaulter in prefaulters {
        let this_thread = thread::current();
        prefaulter.on_need(move || this_thread.unpark());
    }
    while !prefaulters.iter().all(Prefaulter::is_over) {
        // One step per shard in rotation, so that no shard waits for another's second step.
        let worked = prefaulters.iter().fold(false, |worked, prefaulter| {
            worked | prefaulter.prepare_next()
        });
        if !worked {
            thread::park();
        }
    }
}
