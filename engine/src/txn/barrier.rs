//! Runs the durability barrier protocol of [`crate::persistence::wal::barrier`] around this core's cross-shard writes.

use crate::mesh::channels::Channel;
use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::mesh::slot_map::CoreId;
use crate::persistence::commit::CommitLog;
use crate::persistence::wal::barrier::BarrierStep;
use crate::persistence::wal::buffer::PartTag;
use crate::runtime::core::{Core, Stop};
use crate::txn::coordinator::End;
use crate::txn::locks::Work;
use netio::{Kernel, MonotonicNs};
use shards::wal::{Lsn, PartMode};

/// One core's barrier state.
#[derive(Default)]
pub(crate) struct Barriers {
    /// The last barrier placed on this core, and the last one completed.
    drawn: u64,
    safe: u64,
    /// A barrier is about to be placed, so no cross-shard write may start.
    paused: bool,
    /// This core is committing no cross-shard write.
    quiet: bool,
    /// The LSN that must be synced before this core reports the barrier as durable.
    mark: Option<Lsn>,
    /// A barrier was requested from core 0.
    asked: bool,
    /// This core's cross-shard writes being committed that recovery could truncate.
    settling: usize,
    /// Work deferred until the barrier is placed. At most one entry per operation.
    deferred: Vec<(u64, Vec<Work>)>,
    /// The barrier that commits all of this core's cross-shard writes.
    needed: u64,
    /// Replies waiting for a barrier. At most one per connection.
    behind: Vec<(u64, ReplyHandle, End)>,
    /// The barrier in progress. Core 0 only.
    drawing: Option<BarrierRound>,
}

/// Core 0's state for a barrier in progress.
#[derive(Clone, Copy)]
struct BarrierRound {
    number: u64,
    /// The numbers of cores that have reported `Quiet` and `Durable`.
    quiet: u16,
    durable: u16,
}

impl Barriers {
    /// The last line that was drawn here: it is before what is begun now.
    pub(crate) fn drawn(&self) -> u64 {
        self.drawn
    }

    /// Whether a line waits for work that other cores do for each other.
    pub(crate) fn is_paused(&self) -> bool {
        self.paused
    }

    /// Whether one is on its way, as far as this core knows.
    fn is_under_way(&self) -> bool {
        self.asked || self.paused || self.drawn > self.safe
    }
}

impl<K: Kernel> Core<K> {
    /// Work whose parts would be cut begins now, unless a line is to be drawn first: then it is done behind that. `None` if it waits.
    pub(crate) fn begin_cut(&mut self, number: u64, works: Vec<Work>) -> Option<Vec<Work>> {
        let lines = &mut self.txn.barriers;
        if lines.paused {
            lines.deferred.push((number, works));
            return None;
        }
        lines.settling += 1;
        Some(works)
    }

    /// All parts have been made of work that could be cut.
    pub(crate) fn end_cut(&mut self) {
        let lines = &mut self.txn.barriers;
        lines.settling -= 1;
        lines.needed = lines.drawn + 1;
        self.tell_quiet();
    }

    /// Lets a client wait for the line behind what has been done for it.
    pub(crate) fn finish_after_barrier(&mut self, ticket: ReplyHandle, end: End) {
        self.txn.barriers.behind.push((self.txn.barriers.drawn + 1, ticket, end));
    }

    /// A part comes: if the core that sends it has drawn a line before, so must this one.
    pub(crate) fn draw_before(&mut self, part: &PartTag) {
        if part.mode == PartMode::Cut {
            self.draw(part.line);
            assert_eq!(self.txn.barriers.drawn, part.line, "a line is drawn when nothing under way crosses it");
        }
    }

    /// Whether nothing that this core began or took part in could be cut any more.
    pub(crate) fn barriers_are_settled(&self) -> bool {
        let lines = &self.txn.barriers;
        lines.safe >= lines.needed && lines.behind.is_empty() && !self.executor.journal.has_open_cut()
    }

    /// Says what is durable by now, and asks for a line if it is time.
    pub(crate) fn poll_barriers(&mut self) {
        if self.txn.barriers.mark.is_some_and(|mark| mark <= self.executor.journal.synced()) {
            self.txn.barriers.mark = None;
            self.tell_first(BarrierStep::Durable(self.txn.barriers.drawn));
        }
        if self.barrier_due().is_some_and(|at| at <= self.now.monotonic) {
            self.txn.barriers.asked = true;
            self.tell_first(BarrierStep::Want);
        }
    }

    /// When this core needs a line that nobody has begun. `None` if it needs none.
    pub(crate) fn barrier_due(&self) -> Option<MonotonicNs> {
        if self.txn.barriers.is_under_way() || self.barriers_are_settled() {
            return None;
        }
        let journal = &self.executor.journal;
        let waits = !self.txn.barriers.behind.is_empty() || self.executor.journal.requested() > journal.committed();
        if waits || self.stop != Stop::Running {
            return Some(MonotonicNs(0));
        }
        journal.line_due()
    }

    /// A step of a line.
    pub(crate) fn on_barrier_step(&mut self, step: BarrierStep) {
        match step {
            BarrierStep::Want => self.begin_barrier(),
            BarrierStep::Pause(number) => {
                // A core that was faster may have brought this one past it.
                if self.txn.barriers.drawn < number {
                    self.txn.barriers.paused = true;
                    self.tell_quiet();
                }
            }
            BarrierStep::Quiet(number) => {
                let drawing = self.txn.barriers.drawing.as_mut().filter(|drawing| drawing.number == number).expect("it is being drawn");
                drawing.quiet += 1;
                if drawing.quiet == self.placement.core_count() {
                    self.tell_all(BarrierStep::Draw(number));
                }
            }
            BarrierStep::Draw(number) => self.draw(number),
            BarrierStep::Durable(number) => {
                let drawing = self.txn.barriers.drawing.as_mut().filter(|drawing| drawing.number == number).expect("it is being drawn");
                drawing.durable += 1;
                if drawing.durable == self.placement.core_count() {
                    self.txn.barriers.drawing = None;
                    self.tell_all(BarrierStep::Safe(number));
                }
            }
            BarrierStep::Safe(number) => self.pass_barrier(number),
        }
    }

    /// Core 0: begins a line, if none is on its way. Whoever asked for another asks again when that one is safe.
    fn begin_barrier(&mut self) {
        if self.txn.barriers.drawing.is_some() {
            return;
        }
        let number = self.txn.barriers.drawn + 1;
        self.txn.barriers.drawing = Some(BarrierRound { number, quiet: 0, durable: 0 });
        self.tell_all(BarrierStep::Pause(number));
    }

    fn tell_quiet(&mut self) {
        let lines = &mut self.txn.barriers;
        if lines.paused && !lines.quiet && lines.settling == 0 {
            lines.quiet = true;
            let number = lines.drawn + 1;
            self.tell_first(BarrierStep::Quiet(number));
        }
    }

    /// Draws a line here, unless that was done, and goes on with what waited for it.
    fn draw(&mut self, number: u64) {
        let lines = &mut self.txn.barriers;
        if lines.drawn >= number {
            return;
        }
        assert!(lines.quiet && lines.drawn + 1 == number, "a line is drawn when all cores are quiet");
        (lines.drawn, lines.paused, lines.quiet) = (number, false, false);
        lines.mark = self.executor.journal.draw_line();
        match lines.mark {
            // What makes it durable is worth a sync of its own: others wait for it.
            Some(mark) => self.executor.journal.request_commit(mark),
            None => self.tell_first(BarrierStep::Durable(number)),
        }
        for (joint, works) in std::mem::take(&mut self.txn.barriers.deferred) {
            self.settle_parts(joint, works);
        }
    }

    /// No crash takes back anything that is before this line.
    fn pass_barrier(&mut self, number: u64) {
        (self.txn.barriers.safe, self.txn.barriers.asked) = (number, false);
        self.executor.journal.pass_line();
        let (over, behind) = std::mem::take(&mut self.txn.barriers.behind).into_iter().partition(|(line, ..)| *line <= number);
        self.txn.barriers.behind = behind;
        for (_, ticket, end) in over {
            self.finish(ticket, end);
        }
        self.release_committed();
    }

    fn tell_first(&mut self, step: BarrierStep) {
        self.send_message(CoreId(0), Channel::Answer, MeshMessage::Line(step));
    }

    fn tell_all(&mut self, step: BarrierStep) {
        for core in self.placement.cores() {
            self.send_message(core, Channel::Answer, MeshMessage::Line(step));
        }
    }
}
