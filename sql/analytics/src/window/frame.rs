//! Finds the frame of each row. Every edge only moves forward, as in PostgreSQL, so a partition
//! costs one pass per edge.

use std::ops::Range;

use sql_executor::Context;
use sql_planner::{FrameBound, FrameUnits, WindowCall};
use sql_types::{Env, Error, FrameExclusion, Result, sqlstate};

use super::partition::Partition;
use super::range::Distance;
use super::{Source, source};

/// The rows before the excluded ones, the current row if only its peers are excluded, and the rows
/// after the excluded ones.
#[derive(Clone, PartialEq)]
pub(super) struct Frame(pub(super) [Range<usize>; 3]);

impl Frame {
    pub(super) fn rows(&self) -> impl DoubleEndedIterator<Item = usize> {
        self.0.clone().into_iter().flatten()
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(Range::len).sum()
    }
}

enum Rule {
    Unbounded,
    /// This many rows after the current one.
    Rows(isize),
    /// This many peer groups after the current one.
    Groups(isize),
    Range(Box<Distance>),
}

/// The position of the first row of a range, or the position after its last row.
pub(super) struct Edge {
    rule: Rule,
    is_end: bool,
    position: usize,
}

impl Edge {
    /// An edge of the current row's peer group.
    pub(super) fn of_peers(is_end: bool) -> Self {
        Self {
            rule: Rule::Groups(0),
            is_end,
            position: 0,
        }
    }

    async fn of_frame(
        window: &WindowCall,
        is_end: bool,
        operands: &mut Vec<Source>,
        context: &Context,
    ) -> Result<Self> {
        let edge = |rule| {
            Ok(Self {
                rule,
                is_end,
                position: 0,
            })
        };
        let counted = if window.units == FrameUnits::Rows {
            Rule::Rows
        } else {
            Rule::Groups
        };
        let (offset, is_preceding) = match &window.bounds[usize::from(is_end)] {
            FrameBound::Preceding(None) | FrameBound::Following(None) => {
                return edge(Rule::Unbounded);
            }
            FrameBound::CurrentRow => return edge(counted(0)),
            FrameBound::Preceding(Some(offset)) => (offset, true),
            FrameBound::Following(Some(offset)) => (offset, false),
        };
        let offset = offset.eval_io(&[], &context.eval(), context).await?;
        let invalid = |code, what| {
            Error::new(
                code,
                format!(
                    "frame {} offset must not be {what}",
                    if is_end { "ending" } else { "starting" }
                ),
            )
        };
        match (offset.as_int(), window.order.first()) {
            _ if offset.is_null() => Err(invalid(sqlstate::NULL_VALUE_NOT_ALLOWED, "null")),
            (_, Some(key)) if window.units == FrameUnits::Range => {
                operands.push(source(&key.expr)?);
                edge(Rule::Range(Box::new(Distance::new(
                    key,
                    operands.len() - 1,
                    offset,
                    is_preceding,
                    is_end,
                )?)))
            }
            (Some(count @ 0..), _) => {
                edge(counted(if is_preceding { -count } else { count } as isize))
            }
            _ => Err(invalid(
                sqlstate::INVALID_PRECEDING_OR_FOLLOWING_SIZE,
                "negative",
            )),
        }
    }

    /// Moves the edge to where it is for `row`. Returns `None` if that takes more rows to decide.
    pub(super) fn locate(
        &mut self,
        partition: &Partition,
        row: usize,
        env: &dyn Env,
    ) -> Result<Option<usize>> {
        let past = isize::from(self.is_end);
        match &self.rule {
            Rule::Unbounded => {
                return Ok(partition.clamp(if self.is_end { usize::MAX } else { 0 }));
            }
            Rule::Rows(offset) => {
                return Ok(partition.clamp(row.saturating_add_signed(offset.saturating_add(past))));
            }
            Rule::Groups(offset) => {
                let group = partition
                    .group(row)
                    .saturating_add_signed(offset.saturating_add(past));
                while self.position < partition.len() && partition.group(self.position) < group {
                    self.position += 1;
                }
            }
            Rule::Range(distance) => {
                let limit = distance.limit(partition.operands(row), env)?;
                while self.position < partition.len()
                    && distance.is_before(partition.operands(self.position), &limit, env)?
                {
                    self.position += 1;
                }
            }
        }
        Ok((self.position < partition.len() || partition.is_complete).then_some(self.position))
    }

    /// The first row that the edge may still compare.
    pub(super) fn first_needed(&self) -> usize {
        if matches!(self.rule, Rule::Unbounded | Rule::Rows(_)) {
            usize::MAX
        } else {
            self.position
        }
    }

    pub(super) fn reset(&mut self) {
        self.position = 0;
    }
}

/// The edges of a frame, followed by those of the rows that it excludes.
pub(super) struct Frames {
    edges: Vec<Edge>,
    includes_current: bool,
    /// Where the latest frame starts.
    pub(super) start: usize,
}

impl Frames {
    /// Adds the columns that it reads to `operands`.
    pub(super) async fn new(
        window: &WindowCall,
        operands: &mut Vec<Source>,
        context: &Context,
    ) -> Result<Self> {
        let exclusion = window.exclusion;
        let mut edges = vec![
            Edge::of_frame(window, false, operands, context).await?,
            Edge::of_frame(window, true, operands, context).await?,
        ];
        match exclusion {
            FrameExclusion::NoOthers => {}
            FrameExclusion::CurrentRow => edges.extend([false, true].map(|is_end| Edge {
                rule: Rule::Rows(0),
                is_end,
                position: 0,
            })),
            FrameExclusion::Group | FrameExclusion::Ties => {
                edges.extend([false, true].map(Edge::of_peers))
            }
        }
        Ok(Self {
            edges,
            includes_current: exclusion == FrameExclusion::Ties,
            start: 0,
        })
    }

    /// Whether each frame contains the previous one.
    pub(super) fn only_grow(&self) -> bool {
        matches!(
            self.edges[..],
            [
                Edge {
                    rule: Rule::Unbounded,
                    ..
                },
                _
            ]
        )
    }

    /// The frame of a row, or `None` if that takes more rows to decide. Rows must be given in
    /// order.
    pub(super) fn locate(
        &mut self,
        partition: &Partition,
        row: usize,
        env: &dyn Env,
    ) -> Result<Option<Frame>> {
        let mut positions = [None; 4];
        for (edge, position) in self.edges.iter_mut().zip(&mut positions) {
            *position = edge.locate(partition, row, env)?;
            if position.is_none() {
                return Ok(None);
            }
        }
        let [Some(start), Some(end), gap_start, gap_end] = positions else {
            return Ok(None);
        };
        let range = |start: usize, end: usize| start..end.max(start);
        self.start = start;
        Ok(Some(Frame(match gap_start.zip(gap_end) {
            None => [range(start, end), 0..0, 0..0],
            Some((gap_start, gap_end)) => {
                let current = if self.includes_current && (start..end).contains(&row) {
                    row..row + 1
                } else {
                    0..0
                };
                [
                    range(start, end.min(gap_start)),
                    current,
                    range(start.max(gap_end), end),
                ]
            }
        })))
    }

    pub(super) fn first_needed(&self) -> usize {
        self.edges
            .iter()
            .map(Edge::first_needed)
            .fold(usize::MAX, usize::min)
    }

    pub(super) fn reset(&mut self) {
        self.edges.iter_mut().for_each(Edge::reset);
        self.start = 0;
    }
}
