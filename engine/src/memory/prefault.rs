//! The background thread that prefaults memory for all shards; see [`shards::Prefaulter`].

use shards::Prefaulter;
use std::io;
use std::thread;

/// Starts the thread. It exits with the last shard, so it is never joined.
pub(crate) fn start(prefaulters: Vec<Prefaulter>, cores: Vec<usize>) -> io::Result<()> {
    thread::Builder::new()
        .name("ground".to_owned())
        .spawn(move || run(&prefaulters, &cores))
        .map(drop)
}

fn run(prefaulters: &[Prefaulter], cores: &[usize]) {
    if let Err(error) = isolate_thread(cores) {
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

/// Pins this thread to CPUs without a worker, or else lowers its priority below the workers'.
fn isolate_thread(cores: &[usize]) -> io::Result<()> {
    let mut free = netio::placement::allowed_cpus()?;
    free.retain(|cpu| !cores.contains(cpu));
    if free.is_empty() {
        netio::placement::run_behind_others()
    } else {
        netio::placement::pin_thread(&free)
    }
}
