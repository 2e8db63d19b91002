//! Moves the parts of a chosen plan to the workers beside their tables.
//!
//! Going up from the scans, each operator gets a *remote* form if the workers can run it and all
//! below it, which may take a shuffle or a broadcast. Where that ends, the client's node collects
//! the rows and runs the rest.
//!
//! The result is also correct in one process, where an exchange passes on its input and every scan
//! is read. See `docs/internals/distributed-sql.md`.

mod locations;
mod partitioning;
mod remote_plan;

use sql_planner::{ColumnId, Expr, JoinKind};

pub(super) use self::locations::Locations;
use self::remote_plan::{RemotePlan, with_inputs};
use super::join_method::ROW_BYTES_MIN;
use super::partial_aggregate::{FloatOrder, SplitAggregate};
use super::search::Optimizer;
use super::sorting::{constant_count, skipped_rows};
use crate::batch::Column;
use crate::operator::{
    Aggregate, Exchange, Join, JoinMethod, Kind, Operator, TableRead, Tree, operands,
};

/// The most shuffles and broadcasts below one collection. Operators above them run on the client's
/// node.
const EXCHANGES_MAX: usize = 15;
/// The senders of a broadcast keep a copy too, so the larger input is never broadcast.
const BROADCAST_COPIES_MIN: usize = 2;

/// The two forms of an operator.
struct Placed {
    /// For the client's node. It may collect rows from workers, at any depth.
    local: Tree,
    /// For the workers, if they can run all of it.
    remote: Option<RemotePlan>,
}

/// How the matching rows of a join get to the same worker.
#[derive(Clone, Copy)]
enum Transfer {
    BroadcastRight,
    BroadcastLeft,
    ShuffleBoth,
}

pub(super) struct Distributor<'a> {
    optimizer: &'a Optimizer<'a>,
    locations: &'a Locations,
}

impl<'a> Distributor<'a> {
    pub(super) fn new(optimizer: &'a Optimizer<'a>, locations: &'a Locations) -> Self {
        Self {
            optimizer,
            locations,
        }
    }

    pub(super) fn distribute(&self, plan: &Tree) -> Tree {
        self.place(plan).local
    }

    fn place(&self, plan: &Tree) -> Placed {
        let (movable, fixed) = plan.inputs.split_at(movable_inputs(plan));
        let inputs: Vec<Placed> = movable.iter().map(|input| self.place(input)).collect();
        let remote_inputs: Vec<_> = inputs.iter().map(|input| input.remote.as_ref()).collect();

        let mut remote = None;
        let mut collected = None;
        if plan.is_portable() {
            remote = self.remote(plan, &remote_inputs);
            remote.take_if(|remote| remote.exchanges > EXCHANGES_MAX);
            collected = match (&remote, &remote_inputs[..]) {
                (Some(whole), _) if !ends_with_union(plan) => self.collect(whole),
                (None, [Some(input)]) => self.reduce_and_collect(plan, input),
                _ => None,
            };
        }
        let local = collected.unwrap_or_else(|| {
            let placed = inputs.iter().map(|input| &input.local);
            with_inputs(plan, placed.chain(fixed).cloned().collect())
        });
        Placed { local, remote }
    }

    /// `None` if reading the rows from here is cheaper than starting tasks.
    fn collect(&self, remote: &RemotePlan) -> Option<Tree> {
        if remote.remote_rows < self.optimizer.tuning.min_distributed_rows.max(1.0) {
            return None;
        }
        let collect = Exchange::Collect(self.locations.workers().clone());
        Some(remote.send(collect).plan)
    }

    /// `inputs` has the remote form of each movable input, if there is one.
    fn remote(&self, plan: &Tree, inputs: &[Option<&RemotePlan>]) -> Option<RemotePlan> {
        match (&plan.kind, inputs) {
            (Kind::Scan(read), _) => self.scan(plan, read),
            (Kind::Filter(_) | Kind::Expand(..) | Kind::Gather(_), [Some(input)]) => {
                Some(input.followed_by(plan))
            }
            (Kind::Distinct(keys), [Some(input)]) if input.is_grouped_by(&Vec::from_iter(keys)) => {
                Some(input.followed_by(plan))
            }
            (Kind::Map(columns), [Some(input)]) => Some(map(plan, columns, input)),
            (Kind::Append(columns, sides), _) => append(plan, columns, sides, inputs),
            (Kind::Aggregate(aggregate), [Some(input)]) => self.aggregate(plan, aggregate, input),
            (Kind::Join(join), _) => self.join(plan, join, inputs),
            _ => None,
        }
    }

    fn scan(&self, plan: &Tree, read: &TableRead) -> Option<RemotePlan> {
        let context = self.optimizer.context;
        let table = &read.scan.table;
        // An exchange loses the order. A partitioned table as a whole is not in any one store.
        if !read.order.is_empty()
            || context.catalog().objects().is_partitioned(table.oid)
            || !context.may_delegate(table, read.is_columnar)
        {
            return None;
        }
        let worker = self.locations.worker_of(table)?;
        let mut remote = RemotePlan::on_worker(worker, plan);
        remote.partitioning = self.locations.partitioning(&read.scan, context);
        if !self.locations.workers()[worker].is_local {
            let table_rows = self.optimizer.estimates.table_rows(&read.scan);
            let read_rows = match read.first_page {
                _ if read.is_columnar => table_rows,
                Some(keys) => keys as f64,
                // A search costs about a unit for each row that it reads.
                None => plan.estimate.total,
            };
            remote.remote_rows = read_rows.min(table_rows).max(1.0);
        }
        Some(remote)
    }

    fn aggregate(
        &self,
        plan: &Operator,
        aggregate: &Aggregate,
        input: &RemotePlan,
    ) -> Option<RemotePlan> {
        let keys = &aggregate.keys;
        let key_values: Vec<&Expr> = keys.iter().map(|(_, key)| key).collect();
        let has_whole_groups = !keys.is_empty() && input.is_grouped_by(&key_values);
        if aggregate.is_partial || has_whole_groups {
            let definitions = keys.iter().map(|(id, key)| (*id, key));
            let partitioning = input
                .partitioning
                .as_ref()
                .map(|by| by.through(definitions));
            return Some(RemotePlan::over(plan, &[input], partitioning));
        }
        // Every worker would return the one row of an aggregate without keys.
        if keys.is_empty() {
            return None;
        }
        let Some(split) = self.split(aggregate, input) else {
            let shuffle = Exchange::Shuffle(key_values.into_iter().cloned().collect());
            let rows = self.without_duplicates(aggregate, input);
            return Some(rows.send(shuffle).followed_by(plan));
        };
        // The client's node combines a few groups itself.
        let has_many_groups = plan.estimate.rows >= self.optimizer.tuning.min_distributed_rows;
        if !has_many_groups {
            return None;
        }
        let shuffle = Exchange::Shuffle(split.keys.iter().map(|(_, key)| key.clone()).collect());
        let parts = input.extended_to(split.partial.clone()).send(shuffle);
        Some(parts.extended_to(self.optimizer.combine_parts(parts.plan.clone(), split)))
    }

    fn split(&self, aggregate: &Aggregate, input: &RemotePlan) -> Option<SplitAggregate> {
        let Aggregate { keys, calls, .. } = aggregate;
        // Rows from several workers arrive in no fixed order anyway.
        self.optimizer
            .split_aggregate(&input.plan, keys, calls, FloatOrder::Any)
    }

    /// Leaves out the rows that the calls would ignore, if all of them are `DISTINCT`.
    fn without_duplicates(&self, aggregate: &Aggregate, input: &RemotePlan) -> RemotePlan {
        if !aggregate.calls.iter().all(|(_, call)| call.distinct) {
            return input.clone();
        }
        let keys = aggregate.keys.iter().map(|(_, key)| key);
        let call_operands = aggregate.calls.iter().flat_map(|(_, call)| operands(call));
        let values = keys.chain(call_operands).cloned().collect();
        input.extended_to(self.optimizer.unique(input.plan.clone(), values))
    }

    /// For an operator that must run here: each worker first reduces its part of the input.
    fn reduce_and_collect(&self, plan: &Operator, input: &RemotePlan) -> Option<Tree> {
        let reduced = match &plan.kind {
            Kind::Aggregate(_) if input.workers.len() == 1 => {
                return self.collect(&input.followed_by(plan));
            }
            Kind::Aggregate(aggregate) => {
                if let Some(split) = self.split(aggregate, input) {
                    let parts = self.collect(&input.extended_to(split.partial.clone()))?;
                    return Some(self.optimizer.combine_parts(parts, split));
                }
                self.without_duplicates(aggregate, input)
            }
            Kind::Distinct(_) => input.followed_by(plan),
            // The first rows of the whole are among the first rows of the parts.
            Kind::Sort(sort) => {
                let fetched = sort.fetch?;
                input.followed_by(plan).limited(fetched)
            }
            Kind::Limit(Some(limit), offset) if !ends_with_union(&plan.inputs[0]) => {
                input.limited(constant_count(limit)? + skipped_rows(offset)?)
            }
            _ => return None,
        };
        Some(with_inputs(plan, vec![self.collect(&reduced)?]))
    }

    fn join(
        &self,
        plan: &Operator,
        join: &Join,
        inputs: &[Option<&RemotePlan>],
    ) -> Option<RemotePlan> {
        let whole_left = &plan.inputs[0];
        let whole_right = &plan.inputs[1];
        let with_whole_right = |left: &RemotePlan| {
            left.extended_to(with_inputs(
                plan,
                vec![left.plan.clone(), whole_right.clone()],
            ))
        };
        match *inputs {
            // In an index join, each worker searches the right input wherever that is stored.
            [Some(left)] if whole_right.all(&|part| self.can_search_anywhere(part)) => {
                Some(with_whole_right(left))
            }
            [Some(left), None] if may_copy_right(join) && is_constant(whole_right) => {
                Some(with_whole_right(left))
            }
            [None, Some(right)] if may_copy_left(join) && is_constant(whole_left) => {
                let inputs = vec![whole_left.clone(), right.plan.clone()];
                Some(right.extended_to(with_inputs(plan, inputs)))
            }
            [Some(left), Some(right)] => join_in_place(plan, join, left, right)
                .or_else(|| self.join_after_transfer(plan, join, left, right)),
            _ => None,
        }
    }

    fn can_search_anywhere(&self, operator: &Operator) -> bool {
        if let Kind::Scan(read) = &operator.kind
            && !self.optimizer.context.may_delegate(&read.scan.table, false)
        {
            return false;
        }
        operator.is_portable()
    }

    fn join_after_transfer(
        &self,
        plan: &Operator,
        join: &Join,
        left: &RemotePlan,
        right: &RemotePlan,
    ) -> Option<RemotePlan> {
        Some(match self.cheapest_transfer(join, left, right)? {
            Transfer::BroadcastRight => {
                let right = right.send(Exchange::Broadcast);
                RemotePlan::over(plan, &[left, &right], left.partitioning.clone())
            }
            Transfer::BroadcastLeft => {
                let left = left.send(Exchange::Broadcast);
                RemotePlan::over(plan, &[&left, right], right.partitioning.clone())
            }
            Transfer::ShuffleBoth => {
                let left = left.send(Exchange::Shuffle(join.keys[0].clone()));
                let right = right.send(Exchange::Shuffle(join.keys[1].clone()));
                RemotePlan::over(plan, &[&left, &right], None)
            }
        })
    }

    /// The one that sends the fewest rows.
    fn cheapest_transfer(
        &self,
        join: &Join,
        left: &RemotePlan,
        right: &RemotePlan,
    ) -> Option<Transfer> {
        let left_rows = left.plan.estimate.rows;
        let right_rows = right.plan.estimate.rows;
        // A broadcast holds all its rows, and cannot spill.
        let fits = |rows: f64| rows * ROW_BYTES_MIN <= self.optimizer.tuning.work_bytes as f64;
        let copies = |to: &RemotePlan| to.workers.len().max(BROADCAST_COPIES_MIN) as f64;

        let mut sent_rows = Vec::new();
        if may_copy_right(join) && fits(right_rows) {
            sent_rows.push((Transfer::BroadcastRight, right_rows * copies(left)));
        }
        if may_copy_left(join) && fits(left_rows) {
            sent_rows.push((Transfer::BroadcastLeft, left_rows * copies(right)));
        }
        if !join.keys[0].is_empty() {
            sent_rows.push((Transfer::ShuffleBoth, left_rows + right_rows));
        }
        let (transfer, _) = sent_rows
            .into_iter()
            .min_by(|(_, a), (_, b)| a.total_cmp(b))?;
        Some(transfer)
    }
}

/// How many leading inputs of an operator may become stages. A stage runs once, and reads ahead.
fn movable_inputs(plan: &Operator) -> usize {
    match &plan.kind {
        // Only the rows that are read may be locked.
        Kind::Lock(_) => 0,
        // The second input runs many times.
        Kind::Recursion(..) => 1,
        Kind::Join(join)
            if matches!(join.method, JoinMethod::Lookup | JoinMethod::LookupInOrder) =>
        {
            1
        }
        _ => plan.inputs.len(),
    }
}

/// An input may be on every worker if the join returns none of its rows without a partner.
fn may_copy_left(join: &Join) -> bool {
    join.kind == JoinKind::Inner
}

/// See [`may_copy_left`].
fn may_copy_right(join: &Join) -> bool {
    join.kind != JoinKind::Full
}

/// Whether every worker can compute all rows by itself.
fn is_constant(plan: &Operator) -> bool {
    plan.all(&|operator| {
        let reads_no_table = matches!(
            operator.kind,
            Kind::Values(..) | Kind::Map(_) | Kind::Filter(_) | Kind::Expand(..)
        );
        reads_no_table && operator.is_portable()
    })
}

/// Applications expect the branches of a `UNION ALL` in order, such as a header row first. The
/// partitions of a table, which are plain scans, have no such order.
fn ends_with_union(plan: &Operator) -> bool {
    let is_scan = |input: &Tree| matches!(input.kind, Kind::Scan(_));
    match plan.kind {
        Kind::Filter(_) | Kind::Map(_) => ends_with_union(&plan.inputs[0]),
        Kind::Append(..) => !plan.inputs.iter().all(is_scan),
        _ => false,
    }
}

/// A copy of a column of the partition key tells a row's worker as well as the original.
fn map(plan: &Operator, columns: &[(ColumnId, Expr)], input: &RemotePlan) -> RemotePlan {
    let definitions = columns.iter().map(|(id, value)| (*id, value));
    let partitioning = match &input.partitioning {
        Some(original) => original.through(definitions).union(original),
        None => None,
    };
    RemotePlan::over(plan, &[input], partitioning)
}

/// One of the workers also computes any constant inputs, such as the empty grouping set's row.
fn append(
    plan: &Operator,
    columns: &[Column],
    sides: &[Vec<Expr>],
    remote_inputs: &[Option<&RemotePlan>],
) -> Option<RemotePlan> {
    let first_remote = remote_inputs.iter().flatten().next()?;
    let any_worker = *first_remote.workers.first()?;
    let mut inputs = Vec::new();
    for (remote, original) in remote_inputs.iter().copied().zip(&plan.inputs) {
        inputs.push(match remote {
            Some(remote) => remote.clone(),
            None if is_constant(original) => RemotePlan::on_worker(any_worker, original),
            None => return None,
        });
    }

    // A column tells a row's worker only if it does so in every input.
    let mut partitionings = inputs.iter().zip(sides).map(|(input, values)| {
        let ids = columns.iter().map(|(id, _)| *id);
        Some(input.partitioning.as_ref()?.through(ids.zip(values)))
    });
    let first = partitionings.next().flatten();
    let common =
        first.and_then(|first| partitionings.try_fold(first, |all, next| all.intersection(&next?)));
    Some(RemotePlan::over(plan, &Vec::from_iter(&inputs), common))
}

/// The join of inputs whose matching rows are on the same worker already.
fn join_in_place(
    plan: &Operator,
    join: &Join,
    left: &RemotePlan,
    right: &RemotePlan,
) -> Option<RemotePlan> {
    let of_pairs = match (&left.partitioning, &right.partitioning) {
        (Some(left), Some(right)) => left.join(right, &join.keys),
        _ => None,
    };
    let has_one_worker = left.workers.len() == 1 && left.workers == right.workers;
    if of_pairs.is_none() && !has_one_worker {
        return None;
    }
    // The key of an outer join's nullable side is NULL on any worker.
    let partitioning = match join.kind {
        JoinKind::Full => None,
        JoinKind::Inner if of_pairs.is_some() => of_pairs,
        _ => left.partitioning.clone(),
    };
    Some(RemotePlan::over(plan, &[left, right], partitioning))
}
