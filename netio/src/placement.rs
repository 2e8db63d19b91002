//! CPU affinity, thread priority and process resource limits.
//!
//! A new thread or process inherits the affinity of the thread that starts it. A *helper* of a
//! pinned worker would therefore preempt that worker, even while other CPUs are idle. So
//! [`pin_worker`] records the CPUs for the calling thread's helpers, and both [`spawn_helper`] and
//! the io_uring backend move theirs there. Code that may run on a worker starts its threads with
//! [`spawn_helper`], and its child processes from such a thread.

use std::cell::Cell;
use std::io;
use std::mem;
use std::thread::{self, JoinHandle};

thread_local! {
    /// Set if this thread is a pinned worker.
    static WORKER: Cell<Option<Worker>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct Worker {
    cpu: usize,
    helper_cpus: libc::cpu_set_t,
}

/// The CPUs this process may use, in ascending order. Reads the affinity mask, so it respects
/// `taskset` and container limits.
pub fn allowed_cpus() -> io::Result<Vec<usize>> {
    // SAFETY: an all-zero cpu_set_t is a valid empty set; the kernel writes at most the size given.
    let (result, set) = unsafe {
        let mut set: libc::cpu_set_t = mem::zeroed();
        (
            libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &mut set),
            set,
        )
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: `cpu` stays below the set's size in bits.
    Ok((0..libc::CPU_SETSIZE as usize)
        .filter(|cpu| unsafe { libc::CPU_ISSET(*cpu, &set) })
        .collect())
}

/// Pins the calling thread to `cpu`, and sends the helpers that it starts later to `helper_cpus`.
/// Call it before opening the I/O backend.
pub fn pin_worker(cpu: usize, helper_cpus: &[usize]) -> io::Result<()> {
    let helper_cpus = cpu_set(helper_cpus)?;
    pin_thread(&[cpu])?;
    WORKER.set(Some(Worker { cpu, helper_cpus }));
    Ok(())
}

/// Starts a named thread. If the caller is a pinned worker, the thread leaves that worker's CPU.
pub fn spawn_helper(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let parent = WORKER.get();
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        if let Some(worker) = parent {
            // This fails if the cpuset has lost all of them since startup. The work still has to
            // be done, on the inherited CPU.
            let _ = set_affinity(&worker.helper_cpus);
        }
        work();
    })
}

/// The CPUs for the calling thread's io_uring threads, or `None` if it is not a pinned worker.
///
/// The kernel narrows this set to the affinity that those threads inherit if the two overlap. So
/// it leaves out the worker's own CPU even if no CPU is spare.
pub(crate) fn ring_helper_cpus() -> Option<libc::cpu_set_t> {
    let mut worker = WORKER.get()?;
    // SAFETY: the thread was pinned to `cpu`, which is therefore within the set's size.
    unsafe {
        if libc::CPU_COUNT(&worker.helper_cpus) > 1 {
            libc::CPU_CLR(worker.cpu, &mut worker.helper_cpus);
        }
    }
    Some(worker.helper_cpus)
}

/// Pins the calling thread to these CPUs.
pub fn pin_thread(cpus: &[usize]) -> io::Result<()> {
    set_affinity(&cpu_set(cpus)?)
}

fn cpu_set(cpus: &[usize]) -> io::Result<libc::cpu_set_t> {
    if cpus.iter().any(|cpu| *cpu >= libc::CPU_SETSIZE as usize) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: an all-zero cpu_set_t is a valid empty set, and each `cpu` was just bounded.
    unsafe {
        let mut set: libc::cpu_set_t = mem::zeroed();
        cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        Ok(set)
    }
}

fn set_affinity(set: &libc::cpu_set_t) -> io::Result<()> {
    // SAFETY: the kernel only reads the set, up to the size given.
    let result = unsafe { libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), set) };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Lowers the calling thread's priority. Avoids `SCHED_IDLE`, under which a busy machine can starve
/// a thread for seconds while it holds the address space lock, stalling the other threads.
pub fn run_behind_others() -> io::Result<()> {
    /// A third of an ordinary thread's share.
    const NICE: libc::c_int = 5;
    // SAFETY: no pointers are involved; 0 is the calling thread.
    let result = unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Raises the descriptor limit to `wanted`, capped by the hard limit, and returns the resulting
/// limit. Call it before opening any listener: io_uring captures the limit when accepting starts.
pub fn raise_descriptor_limit(wanted: u64) -> io::Result<u64> {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: `limit` is valid for writing for the duration of the call.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    if limit.rlim_cur >= wanted {
        return Ok(limit.rlim_cur);
    }
    let raised = libc::rlimit {
        rlim_cur: wanted.min(limit.rlim_max),
        ..limit
    };
    // SAFETY: the kernel only reads `raised`.
    if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raised) } != 0 {
        return Ok(limit.rlim_cur);
    }
    Ok(raised.rlim_cur)
}

/// How many processors this process can keep busy: the affinity mask, capped by the tightest
/// enclosing cgroup v1 or v2 CPU quota. A fractional quota is rounded down, to no less than one,
/// because a throttled thread stalls for the rest of the period.
pub fn usable_cpu_count() -> io::Result<usize> {
    std::thread::available_parallelism().map(usize::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The CPUs of a helper of the calling thread.
    fn cpus_of_a_helper() -> Vec<usize> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let report = move || sender.send(allowed_cpus().unwrap()).unwrap();
        spawn_helper("helper", report).unwrap().join().unwrap();
        receiver.recv().unwrap()
    }

    #[test]
    fn a_helper_leaves_the_cpu_of_a_pinned_worker() {
        let allowed = allowed_cpus().unwrap();
        assert_eq!(cpus_of_a_helper(), allowed);
        let worker = thread::spawn(move || {
            let own = allowed[0];
            let spare = allowed[allowed.len() - 1];
            pin_worker(own, &[spare]).unwrap();
            assert_eq!(cpus_of_a_helper(), [spare]);
            assert_eq!(allowed_cpus().unwrap(), [own]);
        });
        worker.join().unwrap();
    }

    #[test]
    fn the_descriptor_limit_is_never_lowered() {
        let now = raise_descriptor_limit(0).expect("every process has a limit");
        assert!(now > 0);
        assert_eq!(raise_descriptor_limit(1).expect("as above"), now);
    }
}
