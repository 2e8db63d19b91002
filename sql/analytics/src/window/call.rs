//! Evaluates one window function for successive rows of a partition.

use std::ops::Range;

use sql_executor::Context;
use sql_planner::WindowCall;
use sql_types::{Datum, Env, Error, FunctionKind, Result, Type, sqlstate};

use super::aggregate::Aggregate;
use super::frame::{Edge, Frames};
use super::partition::Partition;
use super::{Source, source};

enum Kind {
    RowNumber,
    DenseRank,
    /// With the start of the current row's peer group.
    Rank(Edge),
    PercentRank(Edge),
    /// With the end of the current row's peer group.
    CumeDist(Edge),
    Ntile,
    /// `lag` (-1) or `lead` (1).
    Shift(isize),
    /// `nth_value` or `first_value`.
    Nth(Frames),
    Last(Frames),
    Aggregate(Frames, Box<Aggregate>),
}

pub(super) struct Call {
    kind: Kind,
    /// The positions of the arguments among the operands of a row.
    arguments: Range<usize>,
    result_type: Type,
}

impl Call {
    /// Adds the columns that it reads to `operands`.
    pub(super) async fn new(
        window: &WindowCall,
        operands: &mut Vec<Source>,
        context: &Context,
    ) -> Result<Self> {
        let call = &window.call;
        let first = operands.len();
        for expr in call.args.iter().chain(&call.filter) {
            operands.push(source(expr)?);
        }
        let frames = Frames::new(window, operands, context).await?;
        let kind = match call.function.name {
            _ if call.function.kind == FunctionKind::Aggregate => {
                let aggregate = Aggregate::new(call, first, frames.only_grow(), context.memory());
                Kind::Aggregate(frames, Box::new(aggregate))
            }
            "row_number" => Kind::RowNumber,
            "dense_rank" => Kind::DenseRank,
            "rank" => Kind::Rank(Edge::of_peers(false)),
            "percent_rank" => Kind::PercentRank(Edge::of_peers(false)),
            "cume_dist" => Kind::CumeDist(Edge::of_peers(true)),
            "ntile" => Kind::Ntile,
            "lag" => Kind::Shift(-1),
            "lead" => Kind::Shift(1),
            "first_value" | "nth_value" => Kind::Nth(frames),
            "last_value" => Kind::Last(frames),
            other => {
                return Err(Error::unsupported(format_args!(
                    "the window function {other}"
                )));
            }
        };
        Ok(Self {
            kind,
            arguments: first..first + call.args.len(),
            result_type: call.function.ret,
        })
    }

    pub(super) fn result_type(&self) -> Type {
        self.result_type
    }

    /// The result for a row, or `None` if that takes more rows to decide. Rows must be given in
    /// order.
    pub(super) fn value(
        &mut self,
        partition: &Partition,
        row: usize,
        env: &dyn Env,
    ) -> Result<Option<Datum>> {
        let arguments = |row| &partition.operands(row)[self.arguments.clone()];
        let value_at = |source: Option<usize>| {
            source.map_or(Datum::Null, |source| arguments(source)[0].clone())
        };
        let count = || arguments(row).get(1).map_or(Some(1), Datum::as_int);
        let number = |index: usize| Datum::Int(index as i64 + 1);
        let rows = partition.len();
        Ok(match &mut self.kind {
            Kind::PercentRank(_) | Kind::CumeDist(_) | Kind::Ntile if !partition.is_complete => {
                None
            }
            Kind::RowNumber => Some(number(row)),
            Kind::DenseRank => Some(number(partition.group(row))),
            Kind::Rank(start) => start.locate(partition, row, env)?.map(number),
            Kind::PercentRank(start) => start
                .locate(partition, row, env)?
                .map(|start| (start as f64 / (rows - 1).max(1) as f64).into()),
            Kind::CumeDist(end) => end
                .locate(partition, row, env)?
                .map(|end| (end as f64 / rows as f64).into()),
            Kind::Ntile => Some(
                arguments(0)[0]
                    .as_int()
                    .map(|buckets| ntile(buckets, row as i64, rows as i64))
                    .transpose()?
                    .into(),
            ),
            Kind::Shift(direction) => {
                match count().map(|count| row.checked_add_signed(*direction * count as isize)) {
                    None => Some(Datum::Null),
                    Some(Some(source)) if source < rows => Some(value_at(Some(source))),
                    Some(Some(_)) if !partition.is_complete => None,
                    Some(_) => Some(arguments(row).get(2).cloned().unwrap_or_default()),
                }
            }
            Kind::Nth(_) if count().is_some_and(|count| count < 1) => {
                return Err(Error::new(
                    sqlstate::INVALID_ARGUMENT_FOR_NTH_VALUE_FUNCTION,
                    "argument of nth_value must be greater than zero",
                ));
            }
            Kind::Nth(frames) => frames.locate(partition, row, env)?.map(|frame| {
                value_at(count().and_then(|count| frame.rows().nth(count as usize - 1)))
            }),
            Kind::Last(frames) => frames
                .locate(partition, row, env)?
                .map(|frame| value_at(frame.rows().next_back())),
            Kind::Aggregate(frames, aggregate) => frames
                .locate(partition, row, env)?
                .map(|frame| aggregate.value(partition, frame, env))
                .transpose()?,
        })
    }

    /// The first row that the results for `row` and later rows may read.
    pub(super) fn first_needed(&self, row: usize) -> usize {
        match &self.kind {
            Kind::RowNumber | Kind::DenseRank => row,
            Kind::Rank(edge) | Kind::PercentRank(edge) | Kind::CumeDist(edge) => {
                edge.first_needed()
            }
            Kind::Shift(_) if self.arguments.len() == 1 => row.saturating_sub(1),
            // The distance can differ from row to row.
            Kind::Shift(_) | Kind::Ntile => 0,
            Kind::Nth(frames) | Kind::Last(frames) => frames.first_needed().min(frames.start),
            Kind::Aggregate(frames, aggregate) => frames
                .first_needed()
                .min(aggregate.first_needed(frames.start)),
        }
    }

    /// Prepares for the next partition.
    pub(super) fn reset(&mut self) {
        match &mut self.kind {
            Kind::RowNumber | Kind::DenseRank | Kind::Ntile | Kind::Shift(_) => {}
            Kind::Rank(edge) | Kind::PercentRank(edge) | Kind::CumeDist(edge) => edge.reset(),
            Kind::Nth(frames) | Kind::Last(frames) => frames.reset(),
            Kind::Aggregate(frames, aggregate) => {
                frames.reset();
                aggregate.reset();
            }
        }
    }
}

/// The bucket of a row. The first `rows % buckets` buckets have one row more than the others.
fn ntile(buckets: i64, row: i64, rows: i64) -> Result<i64> {
    if buckets < 1 {
        return Err(Error::new(
            sqlstate::INVALID_ARGUMENT_FOR_NTILE_FUNCTION,
            "argument of ntile must be greater than zero",
        ));
    }
    let size = rows / buckets;
    let larger = rows % buckets;
    Ok(1 + if row < larger * (size + 1) {
        row / (size + 1)
    } else {
        (row - larger) / size
    })
}
