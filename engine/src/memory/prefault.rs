//! The background thread that prefaults memory for all shards; see [`shards::Prefaulter`].

use shards::Prefaulter;
use std::io;
use std::thread;

/// Starts the thread on `cpus`. `shares_cpus` means that workers are pinned to them too. It exits
/// with the last shard, so it is never joined.
pub(crate) fn start(
    prefaulters: Vec<Prefaulter>,
    cpus: Vec<usize>,
    shares_cpus: bool,
) -> io::Result<()> {
    thread::Builder::new()
        .name("ground".to_owned())
        .spawn(move || run(&prefaulters, &cpus, shares_cpus))
        .map(drop)
}

fn run(prefaulters: &[Prefaulter], cpus: &[usize], shares_cpus: bool) {
    let isolated = if shares_cpus {
        netio::placement::run_behind_others()
    } else {
        netio::placement::pin_thread(cpus)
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
