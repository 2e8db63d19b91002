//! The background thread that prefaults memory for all shards; see [`shards::Prefaulter`].

use shards::Prefaulter;
use std::io;
use std::thread;

/// Starts it. It ends with the last shard, so nobody waits for it.
pub(crate) fn start(grounds: Vec<Prefaulter>, cores: Vec<usize>) -> io::Result<()> {
    thread::Builder::new().name("ground".to_owned()).spawn(move || keep(&grounds, &cores)).map(drop)
}

fn keep(grounds: &[Prefaulter], cores: &[usize]) {
    if let Err(error) = keep_apart(cores) {
        tracing::warn!(%error, "cannot isolate the prefault thread from the workers; memory prefaulting is disabled");
        return;
    }
    for ground in grounds {
        let keeper = thread::current();
        ground.on_need(move || keeper.unpark());
    }
    while !grounds.iter().all(Prefaulter::is_over) {
        // One step each in turn, so that no shard waits for another's second.
        let worked = grounds.iter().fold(false, |worked, ground| worked | ground.prepare_next());
        if !worked {
            thread::park();
        }
    }
}

/// To a processor without a core, else behind the cores.
fn keep_apart(cores: &[usize]) -> io::Result<()> {
    let mut free = netio::placement::allowed_cpus()?;
    free.retain(|cpu| !cores.contains(cpu));
    if free.is_empty() { netio::placement::run_behind_others() } else { netio::placement::pin_thread(&free) }
}
