//! Aggregates over moving frames.
//!
//! An aggregate whose partial results can be combined costs O(1) amortized per row, with a queue
//! made of two stacks. That needs no inverse function, so it also serves `min` and `max`. Any other
//! aggregate starts again whenever its frame loses a row.

use std::ops::Range;

use sql_planner::AggregateCall;
use sql_types::{Accumulator, Budget, Datum, Env, Function, Memory, Partial, Result};

use super::frame::Frame;
use super::partition::Partition;

/// Floating-point values in frames up to this size are added from first to last, so that they round
/// as in PostgreSQL.
const SEQUENTIAL_ROWS_MAX: usize = 128;
const ROWS_PER_INTERRUPT_CHECK: usize = 1024;

/// What an aggregate reads from the rows of a partition.
#[derive(Clone, Copy)]
struct Input<'a> {
    function: &'a Function,
    partition: &'a Partition,
    /// The position of the first argument among the operands of a row. The filter follows the last.
    first: usize,
    has_filter: bool,
    env: &'a dyn Env,
}

impl<'a> Input<'a> {
    /// `None` if the row does not pass the filter.
    fn arguments(&self, row: usize) -> Result<Option<&'a [Datum]>> {
        if row % ROWS_PER_INTERRUPT_CHECK == ROWS_PER_INTERRUPT_CHECK - 1 {
            self.env.check_interrupt()?;
        }
        let (arguments, rest) =
            self.partition.operands(row)[self.first..].split_at(self.function.args.len());
        Ok((!self.has_filter || rest[0].as_bool() == Some(true)).then_some(arguments))
    }

    fn partial(&self, row: usize) -> Result<Partial> {
        self.arguments(row)?
            .map_or(Ok(Partial::default()), |arguments| {
                self.function.partial(arguments, self.env)
            })
    }
}

pub(super) struct Aggregate {
    function: Function,
    first: usize,
    has_filter: bool,
    only_grows: bool,
    /// The previous frame and its result.
    previous: Option<(Frame, Datum)>,
    /// The state after the rows of a range.
    running: Option<(Range<usize>, Accumulator)>,
    running_memory: Budget,
    /// For the rows before and after the excluded ones.
    queues: [Queue; 2],
}

impl Aggregate {
    /// `first` is the position of the first argument among the operands of a row.
    pub(super) fn new(
        call: &AggregateCall,
        first: usize,
        only_grows: bool,
        memory: &Memory,
    ) -> Self {
        let queue = || Queue {
            rows: 0..0,
            front: Vec::new(),
            back: Partial::default(),
            memory: memory.budget(),
        };
        Self {
            function: call.function.clone(),
            first,
            has_filter: call.filter.is_some(),
            only_grows,
            previous: None,
            running: None,
            running_memory: memory.budget(),
            queues: [queue(), queue()],
        }
    }

    /// Neither end of a frame's ranges may be before that of the previous frame.
    pub(super) fn value(
        &mut self,
        partition: &Partition,
        frame: Frame,
        env: &dyn Env,
    ) -> Result<Datum> {
        if let Some((_, value)) = self
            .previous
            .as_ref()
            .filter(|(previous, _)| *previous == frame)
        {
            return Ok(value.clone());
        }
        let function = &self.function;
        let input = Input {
            function,
            partition,
            first: self.first,
            has_filter: self.has_filter,
            env,
        };
        let [before, current, after] = frame.0.clone();
        let value = if self.only_grows
            || !function.is_reducible()
            || (function.rounds() && frame.len() <= SEQUENTIAL_ROWS_MAX)
        {
            let is_contiguous = current.is_empty() && after.is_empty();
            let running = self
                .running
                .take()
                .filter(|(covered, _)| covered.start == before.start);
            let (covered, mut accumulator) =
                running.unwrap_or_else(|| (before.start..before.start, function.accumulator()));
            for row in (covered.end..before.end).chain(current).chain(after) {
                input
                    .arguments(row)?
                    .map_or(Ok(()), |arguments| accumulator.update(arguments, env))?;
            }
            self.running_memory.charge_bytes(
                accumulator
                    .memory_size()
                    .saturating_sub(self.running_memory.bytes()),
            )?;
            let value = accumulator.finish(env)?;
            self.running = is_contiguous.then_some((before, accumulator));
            value
        } else {
            let mut total = self.queues[0].slide(before, input)?;
            for row in current {
                total = function.combine(total, input.partial(row)?)?;
            }
            function.finish_partial(
                function.combine(total, self.queues[1].slide(after, input)?)?,
                env,
            )?
        };
        self.previous = Some((frame, value.clone()));
        Ok(value)
    }

    /// The first row that later frames need, given where the latest one starts.
    pub(super) fn first_needed(&self, frame_start: usize) -> usize {
        self.running
            .as_ref()
            .filter(|_| self.only_grows)
            .map_or(frame_start, |(covered, _)| covered.end)
    }

    pub(super) fn reset(&mut self) {
        self.previous = None;
        self.running = None;
        self.running_memory.clear();
        self.queues.iter_mut().for_each(|queue| queue.restart(0..0));
    }
}

/// The partial result of a range of rows that moves forward.
struct Queue {
    rows: Range<usize>,
    /// For each of the oldest rows, the result from it to the newest of them. The oldest row is on
    /// top.
    front: Vec<Partial>,
    /// The result of the remaining rows.
    back: Partial,
    memory: Budget,
}

impl Queue {
    fn slide(&mut self, to: Range<usize>, input: Input) -> Result<Partial> {
        if let Some(remaining) = self.front.len().checked_sub(to.start - self.rows.start) {
            self.front.truncate(remaining);
        } else {
            self.restart(to.start..self.rows.end.max(to.start));
            for row in self.rows.clone().rev() {
                let suffix = input.function.combine(
                    input.partial(row)?,
                    self.front.last().cloned().unwrap_or_default(),
                )?;
                self.memory.charge_bytes(suffix.memory_size())?;
                self.front.push(suffix);
            }
        }
        for row in self.rows.end..to.end {
            self.back = input
                .function
                .combine(std::mem::take(&mut self.back), input.partial(row)?)?;
        }
        self.rows = to;
        input.function.combine(
            self.front.last().cloned().unwrap_or_default(),
            self.back.clone(),
        )
    }

    fn restart(&mut self, rows: Range<usize>) {
        self.front.clear();
        self.memory.clear();
        self.rows = rows;
        self.back = Partial::default();
    }
}
