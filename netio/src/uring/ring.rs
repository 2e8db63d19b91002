//! The ring itself: set up with the best flags that the kernel supports, and entered once per
//! event-loop iteration.
//!
//! It is independent of connections and files. [`Ring::push`] and [`Ring::push_linked`] never drop
//! a submission: entries that do not fit wait in a backlog for a later call.

use crate::facts::Feature;
use crate::kernel::Wait;
use crate::options::Without;
use io_uring::{IoUring, Probe, cqueue, opcode, squeue};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

/// An io_uring instance with an overflow backlog for submissions.
pub(super) struct Ring {
    ring: IoUring,
    /// What `io_uring_enter` takes as its descriptor: the registered index, or the descriptor
    /// itself.
    enter_fd: i32,
    enter_flags: u32,
    backlog: VecDeque<Queued>,
    /// How many times the kernel consumed only part of the submitted entries.
    partial_submits: u64,
    /// The features in use.
    pub(super) capabilities: Capabilities,
}

/// A backlog entry.
enum Queued {
    One(squeue::Entry),
    /// A pair that must be submitted in one call, because links do not span calls.
    Linked([squeue::Entry; 2]),
}

/// Features detected during setup.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Capabilities {
    pub(super) single_issuer: bool,
    pub(super) deferred_task_work: bool,
    pub(super) cooperative_task_work: bool,
    pub(super) submit_all: bool,
    pub(super) registered_ring: bool,
    pub(super) ring_messages: bool,
    pub(super) skip_success: bool,
    pub(super) multishot_receive: bool,
    pub(super) gathering: bool,
}

/// Submission queue size. An iteration with more entries needs several system calls.
const SUBMISSIONS_MAX: u32 = 512;
/// Completion queue size. Further completions go to the kernel's slower overflow list.
const COMPLETIONS_MAX: u32 = 4096;
const _: () = assert!(SUBMISSIONS_MAX <= COMPLETIONS_MAX);

const ENTER_GETEVENTS: u32 = 1 << 0;
const ENTER_EXT_ARG: u32 = 1 << 3;
const ENTER_REGISTERED_RING: u32 = 1 << 4;

/// How long a wait may continue after the first completion, to batch more. Less than a client round
/// trip.
const GATHER_US: u32 = 20;
/// Shorter timeouts are assumed to need precision, and are not batched.
const GATHER_WAIT_MIN: Duration = Duration::from_millis(1);

/// `struct io_uring_getevents_arg`.
#[repr(C)]
struct GetEventsArg {
    sigmask: u64,
    sigmask_bytes: u32,
    min_wait_us: u32,
    timeout: u64,
}

/// `struct __kernel_timespec`.
#[repr(C)]
struct KernelTimespec {
    seconds: i64,
    nanoseconds: i64,
}

impl Ring {
    /// Sets up a ring, dropping flags one at a time until the kernel accepts the rest.
    ///
    /// The calling thread is the only one that may use it from here on.
    pub(super) fn set_up(without: Without) -> io::Result<Ring> {
        let mut capabilities = Capabilities {
            single_issuer: true,
            deferred_task_work: !without.deferred_task_work,
            cooperative_task_work: true,
            submit_all: true,
            ..Capabilities::default()
        };
        let ring = loop {
            match build(&capabilities) {
                Ok(ring) => break ring,
                // Drop the newest flag first.
                Err(e) if e.raw_os_error() == Some(libc::EINVAL) => {
                    if std::mem::take(&mut capabilities.deferred_task_work)
                        || std::mem::take(&mut capabilities.single_issuer)
                        || std::mem::take(&mut capabilities.cooperative_task_work)
                        || std::mem::take(&mut capabilities.submit_all)
                    {
                        continue;
                    }
                    return Err(e);
                }
                Err(e) => return Err(e),
            }
        };
        let params = ring.params();
        if !params.is_feature_ext_arg()
            || !params.is_feature_nodrop()
            || !params.is_feature_fast_poll()
        {
            return Err(io::Error::from_raw_os_error(libc::ENOSYS));
        }
        capabilities.skip_success = params.is_feature_skip_cqe_on_success();
        capabilities.gathering = params.is_feature_min_timeout() && !without.gathering;
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe)?;
        capabilities.ring_messages =
            probe.is_supported(opcode::MsgRingData::CODE) && !without.ring_messages;
        if let Some(cpus) = crate::placement::ring_helper_cpus() {
            // The kernel's threads for blocking file operations may inherit this thread's CPU.
            // If a filter or the kernel refuses the request, that only costs latency.
            let _ = ring.submitter().register_iowq_aff(&cpus);
        }
        let mut ring = Ring {
            enter_fd: ring.as_raw_fd(),
            enter_flags: 0,
            ring,
            backlog: VecDeque::new(),
            partial_submits: 0,
            capabilities,
        };
        if !without.registered_ring
            && let Ok(index) = register_ring_descriptor(ring.ring.as_raw_fd())
        {
            ring.enter_fd = index;
            ring.enter_flags = ENTER_REGISTERED_RING;
            ring.capabilities.registered_ring = true;
        }
        Ok(ring)
    }

    pub(super) fn inner(&self) -> &IoUring {
        &self.ring
    }

    pub(super) fn fd(&self) -> RawFd {
        self.ring.as_raw_fd()
    }

    /// Queues a submission for the next [`Ring::enter`].
    ///
    /// # Safety
    /// Any memory that the entry points to must stay valid and untouched until its completion is
    /// reaped.
    pub(super) unsafe fn push(&mut self, entry: squeue::Entry) {
        // SAFETY: by this function's contract.
        if self.backlog.is_empty() && unsafe { self.ring.submission().push(&entry) }.is_ok() {
            return;
        }
        // SAFETY: by this function's contract.
        unsafe { self.queue(Queued::One(entry)) };
    }

    /// Queues two linked submissions. The second starts after the first completes in full, and is
    /// cancelled otherwise. A partial submit can break the link; [`Ring::partial_submits`]
    /// increases when that may have happened.
    ///
    /// # Safety
    /// As for [`Ring::push`].
    pub(super) unsafe fn push_linked(&mut self, [first, second]: [squeue::Entry; 2]) {
        // SAFETY: by this function's contract.
        unsafe {
            self.queue(Queued::Linked([
                first.flags(squeue::Flags::IO_LINK),
                second,
            ]))
        };
    }

    /// How many times the kernel consumed only part of the submitted entries, which may have split
    /// a linked pair.
    pub(super) fn partial_submits(&self) -> u64 {
        self.partial_submits
    }

    /// # Safety
    /// As for [`Ring::push`].
    unsafe fn queue(&mut self, queued: Queued) {
        if self.backlog.is_empty() {
            // SAFETY: by this function's contract.
            if unsafe { self.try_push(&queued) } {
                return;
            }
            // The queue is full, so submit it. Completions are not reaped here.
            let count = self.queued();
            // SAFETY: by this function's contract.
            if self.call(count, 0, 0, None).is_ok() && unsafe { self.try_push(&queued) } {
                return;
            }
        }
        self.backlog.push_back(queued);
    }

    /// Adds the entries to the submission queue if they all fit.
    ///
    /// # Safety
    /// As for [`Ring::push`].
    unsafe fn try_push(&mut self, queued: &Queued) -> bool {
        let mut submission = self.ring.submission();
        // SAFETY: by this function's contract.
        let pushed = unsafe {
            match queued {
                Queued::One(entry) => submission.push(entry),
                Queued::Linked(entries) => submission.push_multiple(entries),
            }
        };
        pushed.is_ok()
    }

    /// Whether a completion is available without a system call.
    pub(super) fn has_completions(&mut self) -> bool {
        !self.ring.completion().is_empty()
    }

    /// The next completion.
    pub(super) fn pop(&mut self) -> Option<cqueue::Entry> {
        self.ring.completion().next()
    }

    /// Submits queued entries, runs deferred task work and waits for a completion according to
    /// `wait`. Makes no system call if there is nothing to do or wait for.
    ///
    /// If `expected` is more than one, the wait ends as soon as that many complete, or after
    /// [`GATHER_US`] once at least one has.
    pub(super) fn enter(&mut self, wait: Wait, expected: u32) -> io::Result<()> {
        let is_short = matches!(wait, Wait::AtMost(duration) if duration < GATHER_WAIT_MIN);
        let expected = if self.capabilities.gathering && !is_short {
            expected.max(1)
        } else {
            1
        };
        loop {
            let queued = self.queued();
            let wanted = if matches!(wait, Wait::Poll) {
                0
            } else {
                expected
            };
            let submission = self.ring.submission();
            let pending = submission.taskrun() || submission.cq_overflow();
            drop(submission);
            // Without the taskrun flag, only a system call can detect deferred work.
            let must_poll =
                !self.capabilities.cooperative_task_work && !self.capabilities.deferred_task_work;
            if queued == 0 && wanted == 0 && !pending && !must_poll {
                return Ok(());
            }
            let timeout = match wait {
                Wait::AtMost(duration) => Some(KernelTimespec {
                    seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
                    nanoseconds: i64::from(duration.subsec_nanos()),
                }),
                Wait::Poll | Wait::Forever => None,
            };
            // With a backlog, only submit now and wait in a later pass of this loop.
            let wanted = if self.backlog.is_empty() { wanted } else { 0 };
            match self.call(queued, wanted, ENTER_GETEVENTS, timeout.as_ref()) {
                Ok(()) => {}
                Err(e) => match e.raw_os_error() {
                    // Timeout, signal, or the kernel needs completions reaped first.
                    Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => return Ok(()),
                    _ => return Err(e),
                },
            }
            if self.backlog.is_empty() {
                return Ok(());
            }
            self.drain_backlog();
        }
    }

    fn drain_backlog(&mut self) {
        while let Some(queued) = self.backlog.pop_front() {
            // SAFETY: the caller of `push` guaranteed that the entry's memory is valid.
            if !unsafe { self.try_push(&queued) } {
                return self.backlog.push_front(queued);
            }
        }
    }

    fn queued(&mut self) -> u32 {
        self.ring.submission().len() as u32
    }

    fn call(
        &mut self,
        queued: u32,
        wanted: u32,
        flags: u32,
        timeout: Option<&KernelTimespec>,
    ) -> io::Result<()> {
        let min_wait_us = if wanted > 1 { GATHER_US } else { 0 };
        let arg = GetEventsArg {
            sigmask: 0,
            sigmask_bytes: 0,
            min_wait_us,
            timeout: timeout.map_or(0, |t| std::ptr::from_ref(t) as u64),
        };
        let flags = flags | self.enter_flags | ENTER_EXT_ARG;
        // SAFETY: the descriptor is our ring; `arg` and the timespec it points to outlive the call;
        // the queued submissions are valid by the contract of `push`.
        let done = unsafe {
            libc::syscall(
                libc::SYS_io_uring_enter,
                self.enter_fd,
                queued,
                wanted,
                flags,
                &raw const arg,
                size_of::<GetEventsArg>(),
            )
        };
        if done < 0 {
            return Err(io::Error::last_os_error());
        }
        self.partial_submits += u64::from(done < i64::from(queued));
        Ok(())
    }

    /// Bytes mapped for the two queues.
    pub(super) fn memory_bytes(&self) -> usize {
        SUBMISSIONS_MAX as usize * size_of::<squeue::Entry>()
            + COMPLETIONS_MAX as usize * size_of::<cqueue::Entry>()
            + self.backlog.capacity() * size_of::<Queued>()
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        if self.capabilities.registered_ring {
            // A registered descriptor keeps the ring alive until its thread ends.
            unregister_ring_descriptor(self.ring.as_raw_fd(), self.enter_fd);
        }
    }
}

impl Capabilities {
    /// The feature list for `Facts`.
    pub(super) fn features(&self) -> Vec<Feature> {
        let feature = |name, present, remark| Feature {
            name,
            present,
            remark: if present { "" } else { remark },
        };
        vec![
            feature(
                "single issuer",
                self.single_issuer,
                "needs Linux 6.0; adds some locking overhead",
            ),
            feature(
                "deferred task work",
                self.deferred_task_work,
                "needs Linux 6.1; completions interrupt the worker",
            ),
            feature(
                "cooperative task work",
                self.cooperative_task_work,
                "needs Linux 5.19; completions arrive by interrupt",
            ),
            feature(
                "submit all",
                self.submit_all,
                "needs Linux 5.18; a failed submission costs an extra syscall",
            ),
            feature(
                "registered ring",
                self.registered_ring,
                "needs Linux 5.18; each syscall looks up the ring descriptor",
            ),
            // Required: setup fails without it; see `Refused`.
            feature("provided-buffer ring", true, ""),
            feature(
                "multishot receive",
                self.multishot_receive,
                "needs Linux 6.0; each receive is submitted separately",
            ),
            feature(
                "gathered waits",
                self.gathering,
                "needs Linux 6.12; a busy core wakes more often",
            ),
            feature(
                "ring messages",
                self.ring_messages,
                "needs Linux 5.18; cores wake each other through an eventfd",
            ),
        ]
    }
}

fn build(capabilities: &Capabilities) -> io::Result<IoUring> {
    let mut builder = IoUring::builder();
    builder.setup_cqsize(COMPLETIONS_MAX).setup_clamp();
    if capabilities.single_issuer {
        builder.setup_single_issuer();
    }
    if capabilities.deferred_task_work {
        builder.setup_defer_taskrun();
    }
    if capabilities.cooperative_task_work {
        builder.setup_coop_taskrun().setup_taskrun_flag();
    }
    if capabilities.submit_all {
        builder.setup_submit_all();
    }
    builder.build(SUBMISSIONS_MAX)
}

/// `struct io_uring_rsrc_update`.
#[repr(C)]
struct Update {
    offset: u32,
    reserved: u32,
    data: u64,
}

/// Uses the raw system call, because the `io_uring` crate's submitter does not keep the index
/// between calls.
fn register_ring_descriptor(fd: RawFd) -> io::Result<i32> {
    const REGISTER_RING_FDS: libc::c_uint = 20;
    let mut update = Update {
        offset: u32::MAX,
        reserved: 0,
        data: fd as u64,
    };
    // SAFETY: `update` is one valid entry and outlives the call, which writes the index into it.
    let done = unsafe {
        libc::syscall(
            libc::SYS_io_uring_register,
            fd,
            REGISTER_RING_FDS,
            &raw mut update,
            1,
        )
    };
    if done != 1 {
        return Err(io::Error::last_os_error());
    }
    i32::try_from(update.offset).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))
}

fn unregister_ring_descriptor(fd: RawFd, index: i32) {
    const UNREGISTER_RING_FDS: libc::c_uint = 21;
    let update = Update {
        offset: index as u32,
        reserved: 0,
        data: 0,
    };
    // SAFETY: `update` is one valid entry and outlives the call. On failure, the ring stays
    // registered until the thread exits.
    unsafe {
        libc::syscall(
            libc::SYS_io_uring_register,
            fd,
            UNREGISTER_RING_FDS,
            &raw const update,
            1,
        )
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    const FIRST: u64 = 1;
    const SECOND: u64 = 2;
    const FILLER: u64 = 3;

    /// `None` where io_uring is unavailable, after reporting the calling test as skipped.
    fn ring_or_skip() -> Option<Ring> {
        if let Err(refused) = crate::choice::probe() {
            let thread = std::thread::current();
            // The harness captures `eprintln!`, and may have left its own line unfinished.
            let line = format!(
                "\nSKIP io_uring: netio {}: {refused}\n",
                thread.name().unwrap_or_default()
            );
            io::stderr().write_all(line.as_bytes()).unwrap();
            return None;
        }
        Some(Ring::set_up(Without::default()).expect("the probe succeeded"))
    }

    fn nop(user_data: u64) -> squeue::Entry {
        opcode::Nop::new().build().user_data(user_data)
    }

    /// A pair whose first entry fails, so that the second is cancelled if and only if they are
    /// linked.
    fn pair() -> [squeue::Entry; 2] {
        let no_file = io_uring::types::Fd(-1);
        [
            opcode::Fsync::new(no_file).build().user_data(FIRST),
            nop(SECOND),
        ]
    }

    /// Submits everything, reaps `completions` completions and returns the result of each pair's
    /// second entry.
    fn second_results(ring: &mut Ring, mut completions: usize) -> Vec<i32> {
        let mut results = Vec::new();
        while completions > 0 {
            ring.enter(Wait::Forever, 1).unwrap();
            while let Some(completion) = ring.pop() {
                completions -= 1;
                match completion.user_data() {
                    FIRST => assert_eq!(completion.result(), -libc::EBADF),
                    SECOND => results.push(completion.result()),
                    _ => assert_eq!(completion.result(), 0),
                }
            }
        }
        results
    }

    #[test]
    fn kernel_threads_leave_the_cpu_of_a_worker_although_none_is_spare() {
        if ring_or_skip().is_none() {
            return;
        }
        let allowed = crate::placement::allowed_cpus().unwrap();
        let worker = std::thread::spawn(move || {
            crate::placement::pin_worker(allowed[0], &allowed).unwrap();
            let mut ring = Ring::set_up(Without::default()).unwrap();
            // SAFETY: it points to no memory.
            unsafe { ring.push(nop(FILLER).flags(squeue::Flags::ASYNC)) };
            second_results(&mut ring, 1);

            // SAFETY: it takes no arguments.
            let name = format!("iou-wrk-{}\n", unsafe { libc::gettid() });
            let is_helper = |task: &std::path::PathBuf| {
                std::fs::read_to_string(task.join("comm")).is_ok_and(|comm| comm == name)
            };
            let tasks = std::fs::read_dir("/proc/self/task").unwrap();
            let helper = tasks.map(|task| task.unwrap().path()).find(is_helper);
            let status = std::fs::read_to_string(helper.unwrap().join("status")).unwrap();
            let (_, list) = status.split_once("Cpus_allowed_list:").unwrap();
            let lowest = list.trim_start().split(['-', ',', '\n']).next().unwrap();
            assert_eq!(lowest, allowed.get(1).unwrap_or(&allowed[0]).to_string());
        });
        worker.join().unwrap();
    }

    #[test]
    fn link_survives_nearly_full_queue() {
        let Some(mut ring) = ring_or_skip() else {
            return;
        };
        let fillers = SUBMISSIONS_MAX as usize - 1;
        for _ in 0..fillers {
            // SAFETY: it points to no memory.
            unsafe { ring.push(nop(FILLER)) };
        }
        // SAFETY: they point to no memory.
        unsafe { ring.push_linked(pair()) };
        assert_eq!(second_results(&mut ring, fillers + 2), [-libc::ECANCELED]);
        assert_eq!(ring.partial_submits(), 0);
    }

    #[test]
    fn link_survives_backlog() {
        let Some(mut ring) = ring_or_skip() else {
            return;
        };
        let rounds = SUBMISSIONS_MAX as usize;
        for _ in 0..rounds {
            ring.backlog.push_back(Queued::One(nop(FILLER)));
            let [first, second] = pair();
            ring.backlog.push_back(Queued::Linked([
                first.flags(squeue::Flags::IO_LINK),
                second,
            ]));
        }
        assert_eq!(
            second_results(&mut ring, 3 * rounds),
            vec![-libc::ECANCELED; rounds]
        );
    }
}
