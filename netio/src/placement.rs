//! CPU affinity, thread priority and process resource limits.

use std::io;
use std::mem;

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

/// Pins the calling thread to these CPUs.
pub fn pin_thread(cpus: &[usize]) -> io::Result<()> {
    if cpus.iter().any(|cpu| *cpu >= libc::CPU_SETSIZE as usize) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: an all-zero cpu_set_t is a valid empty set, each `cpu` was just bounded, and the
    // kernel only reads the set.
    let result = unsafe {
        let mut set: libc::cpu_set_t = mem::zeroed();
        cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &set)
    };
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

    #[test]
    fn the_descriptor_limit_is_never_lowered() {
        let now = raise_descriptor_limit(0).expect("every process has a limit");
        assert!(now > 0);
        assert_eq!(raise_descriptor_limit(1).expect("as above"), now);
    }
}
