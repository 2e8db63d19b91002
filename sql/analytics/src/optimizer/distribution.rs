//! Moves the parts of a chosen plan to the workers beside their tables.
//!
//! The result is also correct in one process, where an exchange passes on its input and every scan
//! is read.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures::future::try_join_all;
use sql_executor::Scheme;
use sql_planner::schema::Oid;
use sql_planner::{ColumnId, Expr, JoinKind};
use sql_storage::{Place, Worker};
use sql_types::{Datum, Type};

use super::estimates::Estimates;
use super::grouping::Floats;
use super::join_method::ROW_BYTES;
use super::{Optimizer, operator, streaming};
use crate::batch::Column;
use crate::error::Result;
use crate::operator::{
    Aggregate, Exchange, Join, JoinMethod, Kind, Operator, Sort, TableRead, Tree, operands,
};
use crate::run::Execution;

/// The most shuffles and broadcasts below one collection. Operators above them run on the client's
/// node.
const EXCHANGES_MAX: usize = 15;
/// Each node is treated as this many workers with `debug_distribute_plans`.
const TEST_WORKERS: u32 = 3;

/// The names of a partitioned table's key columns, and its scheme.
type PartitionKey = (Vec<String>, Arc<Scheme>);

/// Where the tables of a query are.
pub(super) struct Locations {
    workers: Arc<[Worker]>,
    /// Positions in `workers`.
    places: BTreeMap<Place, usize>,
    schemes: HashMap<Oid, Option<PartitionKey>>,
}

impl Locations {
    /// `None` if the query should run in this process.
    pub(super) async fn find(
        estimates: &Estimates<'_>,
        execution: &Execution,
    ) -> Result<Option<Self>> {
        let Execution {
            context, tuning, ..
        } = execution;
        // An idle cursor would keep its tasks from other queries.
        if !context.stores().is_distributed()
            || !tuning.distribution
            || context.is_suspendable()
            || context.writes_on_demand()
        {
            return Ok(None);
        }
        if estimates
            .stored()
            .map(|relation| relation.statistics.rows)
            .sum::<f64>()
            < tuning.min_distributed_rows
        {
            return Ok(None);
        }
        let used = BTreeSet::from_iter(
            estimates
                .stored()
                .map(|relation| Place::of_storage(relation.table.storage)),
        );
        let found = try_join_all(Vec::from_iter(
            used.iter().map(|place| context.stores().worker(*place)),
        ))
        .await?;
        let (mut workers, mut places, mut schemes) = (Vec::new(), BTreeMap::new(), HashMap::new());
        for (place, mut worker) in used.into_iter().zip(found) {
            if tuning.always_distributes {
                (worker.group, worker.is_local) = (
                    format!("{}.{}", worker.group, place.storage(0) % TEST_WORKERS),
                    false,
                );
            }
            places.insert(
                place,
                workers
                    .iter()
                    .position(|known| *known == worker)
                    .unwrap_or(workers.len()),
            );
            workers.extend((places[&place] == workers.len()).then_some(worker));
        }
        if workers.iter().all(|worker| worker.is_local) {
            return Ok(None);
        }
        let objects = context.catalog().objects();
        for (parent, _) in estimates
            .stored()
            .filter_map(|relation| objects.options(relation.table.oid).partition_of.as_ref())
        {
            schemes.entry(*parent).or_insert_with(|| {
                context
                    .scheme(*parent)
                    .map(|(names, scheme)| (names, Arc::new(scheme)))
            });
        }
        Ok(Some(Self {
            workers: workers.into(),
            places,
            schemes,
        }))
    }
}

/// Each row is on the worker to which a scheme assigns its key.
#[derive(Clone)]
struct Partitioning {
    scheme: Arc<Scheme>,
    /// For each part of the key, the columns that have it.
    key: Vec<BTreeSet<ColumnId>>,
}

fn is_among(expr: &Expr, columns: &BTreeSet<ColumnId>) -> bool {
    expr.uncast()
        .as_column()
        .is_some_and(|id| columns.contains(&id))
}

impl Partitioning {
    /// The same in terms of newly defined columns.
    fn through<'a>(&self, definitions: impl Iterator<Item = (ColumnId, &'a Expr)> + Clone) -> Self {
        let copies = |part| {
            definitions
                .clone()
                .filter(|(_, value)| is_among(value, part))
                .map(|(id, _)| id)
                .collect()
        };
        Self {
            scheme: self.scheme.clone(),
            key: self.key.iter().map(copies).collect(),
        }
    }

    fn combine(
        &self,
        other: &Self,
        operation: fn(&BTreeSet<ColumnId>, &BTreeSet<ColumnId>) -> BTreeSet<ColumnId>,
    ) -> Option<Self> {
        let key = self
            .key
            .iter()
            .zip(&other.key)
            .map(|(own, other)| operation(own, other))
            .collect();
        (Arc::ptr_eq(&self.scheme, &other.scheme) || self.scheme == other.scheme).then(|| Self {
            scheme: self.scheme.clone(),
            key,
        })
    }
}

/// A plan whose results on some workers add up to an unordered whole. On any other worker it has no
/// rows, unless it shuffles.
#[derive(Clone)]
struct Spread {
    plan: Tree,
    workers: BTreeSet<usize>,
    partitioning: Option<Partitioning>,
    /// About how many rows it reads on other nodes.
    remote_rows: f64,
    exchanges: usize,
}

/// An operator as the client's node would run it and, if workers can run all of it, as they would.
struct Placed {
    local: Tree,
    spread: Option<Spread>,
}

fn with_inputs(plan: &Operator, inputs: Vec<Tree>) -> Tree {
    Arc::new(Operator {
        kind: plan.kind.clone(),
        inputs,
        ..*plan
    })
}

/// Whether every worker can compute all rows by itself.
fn is_constant(plan: &Operator) -> bool {
    plan.all(&|own| {
        matches!(
            own.kind,
            Kind::Values(..) | Kind::Map(_) | Kind::Filter(_) | Kind::Expand(..)
        ) && own.is_portable()
    })
}

impl Spread {
    fn on(worker: usize, plan: &Tree) -> Self {
        let plan = operator(Kind::OnWorker(worker), vec![plan.clone()], plan.estimate);
        Self {
            plan,
            workers: [worker].into(),
            partitioning: None,
            remote_rows: 0.0,
            exchanges: 0,
        }
    }

    /// `plan` over these inputs, on the workers of all of them.
    fn combining(plan: &Operator, inputs: &[&Self], partitioning: Option<Partitioning>) -> Self {
        Self {
            plan: with_inputs(
                plan,
                inputs.iter().map(|input| input.plan.clone()).collect(),
            ),
            workers: inputs
                .iter()
                .flat_map(|input| &input.workers)
                .copied()
                .collect(),
            partitioning,
            remote_rows: inputs.iter().map(|input| input.remote_rows).sum(),
            exchanges: inputs.iter().map(|input| input.exchanges).sum(),
        }
    }

    fn then(&self, add: impl FnOnce(Tree) -> Tree) -> Self {
        Self {
            plan: add(self.plan.clone()),
            ..self.clone()
        }
    }

    /// Runs a copy of `plan` on each worker's rows.
    fn below(&self, plan: &Operator) -> Self {
        self.then(|input| with_inputs(plan, vec![input]))
    }

    fn limited(&self, rows: usize) -> Self {
        let limit = Kind::Limit(
            Some(Expr::literal(
                Datum::Int(rows.min(i64::MAX as usize) as i64),
                Type::Int8,
            )),
            None,
        );
        self.then(|input| {
            streaming(
                limit,
                input,
                self.plan
                    .estimate
                    .rows
                    .min(rows as f64 * self.workers.len() as f64),
                0.0,
            )
        })
    }

    /// A broadcast adds no workers to the stage that reads it.
    fn send(&self, exchange: Exchange) -> Self {
        let workers = if matches!(exchange, Exchange::Broadcast) {
            BTreeSet::new()
        } else {
            self.workers.clone()
        };
        let plan = operator(
            Kind::Exchange(exchange, self.workers.iter().copied().collect()),
            vec![self.plan.clone()],
            self.plan.estimate,
        );
        Self {
            plan,
            workers,
            partitioning: None,
            exchanges: self.exchanges + 1,
            ..*self
        }
    }

    /// Whether rows with equal values of these keys are on one worker.
    fn is_grouped_by<'a>(&self, keys: impl Iterator<Item = &'a Expr> + Clone) -> bool {
        let is_listed = |part| keys.clone().any(|key| is_among(key, part));
        self.workers.len() == 1
            || self
                .partitioning
                .as_ref()
                .is_some_and(|own| own.key.iter().all(is_listed))
    }
}

pub(super) struct Distributor<'a> {
    pub(super) optimizer: &'a Optimizer<'a>,
    pub(super) locations: &'a Locations,
}

impl Distributor<'_> {
    pub(super) fn distribute(&self, plan: &Tree) -> Tree {
        self.place(plan).local
    }

    fn place(&self, plan: &Tree) -> Placed {
        // The other inputs run many times, or must not be read ahead.
        let run_once = match plan.kind {
            Kind::Lock(_) => 0,
            Kind::Recursion(..)
            | Kind::Join(Join {
                method: JoinMethod::Lookup | JoinMethod::LookupInOrder,
                ..
            }) => 1,
            _ => plan.inputs.len(),
        };
        let inputs = Vec::from_iter(
            plan.inputs[..run_once]
                .iter()
                .map(|input| self.place(input)),
        );
        let spreads = Vec::from_iter(inputs.iter().map(|input| input.spread.as_ref()));
        let is_portable = plan.is_portable();
        let spread = is_portable
            .then(|| self.spread(plan, &spreads))
            .flatten()
            .filter(|own| own.exchanges <= EXCHANGES_MAX);
        let pushed = match (&spread, &spreads[..]) {
            (Some(whole), _) if !ends_with_union(plan) => self.collect(whole),
            (None, [Some(input)]) if is_portable => self.in_two_steps(plan, input),
            _ => None,
        };
        let own_inputs = inputs
            .iter()
            .map(|input| &input.local)
            .chain(&plan.inputs[run_once..]);
        Placed {
            local: pushed.unwrap_or_else(|| with_inputs(plan, own_inputs.cloned().collect())),
            spread,
        }
    }

    /// `None` if reading the rows from here is cheaper than starting tasks.
    fn collect(&self, spread: &Spread) -> Option<Tree> {
        (spread.remote_rows >= self.optimizer.tuning.min_distributed_rows.max(1.0)).then(|| {
            spread
                .send(Exchange::Collect(self.locations.workers.clone()))
                .plan
        })
    }

    fn spread(&self, plan: &Tree, inputs: &[Option<&Spread>]) -> Option<Spread> {
        match (&plan.kind, inputs) {
            (Kind::Scan(read), _) => self.scan(plan, read),
            (Kind::Filter(_) | Kind::Expand(..) | Kind::Gather(_), [Some(input)]) => {
                Some(input.below(plan))
            }
            (Kind::Distinct(keys), [Some(input)]) if input.is_grouped_by(keys.iter()) => {
                Some(input.below(plan))
            }
            (Kind::Map(columns), [Some(input)]) => {
                let extend = |own: &Partitioning| {
                    own.through(columns.iter().map(|(id, value)| (*id, value)))
                        .combine(own, |a, b| a | b)
                };
                Some(Spread::combining(
                    plan,
                    &[input],
                    input.partitioning.as_ref().and_then(extend),
                ))
            }
            (Kind::Append(columns, sides), _) => append(plan, columns, sides, inputs),
            (Kind::Aggregate(aggregate), [Some(input)]) => self.aggregate(plan, aggregate, input),
            (Kind::Join(join), _) => self.join(plan, join, inputs),
            _ => None,
        }
    }

    fn scan(&self, plan: &Tree, read: &TableRead) -> Option<Spread> {
        let (
            Optimizer {
                context, estimates, ..
            },
            table,
        ) = (self.optimizer, &read.scan.table);
        let objects = context.catalog().objects();
        if !read.order.is_empty()
            || objects.is_partitioned(table.oid)
            || !context.may_delegate(table, read.is_columnar)
        {
            return None;
        }
        let (worker, all) = (
            *self
                .locations
                .places
                .get(&Place::of_storage(table.storage))?,
            estimates.table_rows(&read.scan),
        );
        // A search costs about a unit for each row that it reads.
        let rows = if read.is_columnar {
            all
        } else {
            read.first_page
                .map_or(plan.estimate.total, |keys| keys as f64)
                .min(all)
        };
        let partitioning =
            objects
                .options(table.oid)
                .partition_of
                .as_ref()
                .and_then(|(parent, _)| {
                    let (names, scheme) = self.locations.schemes.get(parent)?.as_ref()?;
                    let key = names.iter().map(|name| {
                        table
                            .column(name)
                            .map(|position| read.scan.first + position)
                            .into_iter()
                            .collect()
                    });
                    Some(Partitioning {
                        scheme: scheme.clone(),
                        key: key.collect(),
                    })
                });
        let remote_rows = if self.locations.workers[worker].is_local {
            0.0
        } else {
            rows.max(1.0)
        };
        Some(Spread {
            partitioning,
            remote_rows,
            ..Spread::on(worker, plan)
        })
    }

    fn aggregate(&self, plan: &Operator, aggregate: &Aggregate, input: &Spread) -> Option<Spread> {
        let Aggregate {
            keys,
            calls,
            is_partial,
            ..
        } = aggregate;
        let values = keys.iter().map(|(_, key)| key);
        if *is_partial || (!keys.is_empty() && input.is_grouped_by(values.clone())) {
            let partitioning = input
                .partitioning
                .as_ref()
                .map(|own| own.through(keys.iter().map(|(id, key)| (*id, key))));
            return Some(Spread::combining(plan, &[input], partitioning));
        }
        keys.first()?;
        let Some(steps) = self
            .optimizer
            .split(&input.plan, keys, calls, Floats::InAnyOrder)
        else {
            return Some(
                self.without_duplicates(aggregate, input)
                    .send(Exchange::Shuffle(values.cloned().collect()))
                    .below(plan),
            );
        };
        // The client's node combines a few groups itself.
        (plan.estimate.rows >= self.optimizer.tuning.min_distributed_rows).then(|| {
            let shuffle =
                Exchange::Shuffle(steps.keys.iter().map(|(_, key)| key.clone()).collect());
            input
                .then(|_| steps.partial.clone())
                .send(shuffle)
                .then(|parts| self.optimizer.combine(parts, steps))
        })
    }

    /// Leaves out the rows that `DISTINCT` aggregates would ignore.
    fn without_duplicates(
        &self,
        Aggregate { keys, calls, .. }: &Aggregate,
        input: &Spread,
    ) -> Spread {
        let values = keys
            .iter()
            .map(|(_, key)| key)
            .chain(calls.iter().flat_map(|(_, call)| operands(call)));
        input.then(|rows| {
            if calls.iter().all(|(_, call)| call.distinct) {
                self.optimizer.unique(rows, values.cloned().collect())
            } else {
                rows
            }
        })
    }

    /// Reduces the input of `plan` on each worker, and finishes here.
    fn in_two_steps(&self, plan: &Operator, input: &Spread) -> Option<Tree> {
        let count = |value: &Expr| usize::try_from(value.as_literal()?.as_int()?).ok();
        let reduced = match &plan.kind {
            Kind::Aggregate(_) if input.workers.len() == 1 => {
                return self.collect(&input.below(plan));
            }
            Kind::Aggregate(own) => {
                match self
                    .optimizer
                    .split(&input.plan, &own.keys, &own.calls, Floats::InAnyOrder)
                {
                    Some(steps) => {
                        return Some(self.optimizer.combine(
                            self.collect(&input.then(|_| steps.partial.clone()))?,
                            steps,
                        ));
                    }
                    None => self.without_duplicates(own, input),
                }
            }
            Kind::Distinct(_) => input.below(plan),
            Kind::Sort(Sort {
                fetch: Some(rows), ..
            }) => input.below(plan).limited(*rows),
            Kind::Limit(Some(limit), offset) if !ends_with_union(&plan.inputs[0]) => {
                input.limited(count(limit)? + offset.as_ref().map_or(Some(0), count)?)
            }
            _ => return None,
        };
        Some(with_inputs(plan, vec![self.collect(&reduced)?]))
    }

    fn join(&self, plan: &Operator, join: &Join, inputs: &[Option<&Spread>]) -> Option<Spread> {
        // An input may be on every worker if the join returns none of its rows alone.
        let may_copy = [join.kind == JoinKind::Inner, join.kind != JoinKind::Full];
        let can_search = |own: &Operator| match &own.kind {
            Kind::Scan(read) if !self.optimizer.context.may_delegate(&read.scan.table, false) => {
                false
            }
            _ => own.is_portable(),
        };
        let beside =
            |left: &Spread| left.then(|left| with_inputs(plan, vec![left, plan.inputs[1].clone()]));
        match *inputs {
            [Some(left)] => plan.inputs[1].all(&can_search).then(|| beside(left)),
            [Some(left), None] => {
                (may_copy[1] && is_constant(&plan.inputs[1])).then(|| beside(left))
            }
            [None, Some(right)] if may_copy[0] && is_constant(&plan.inputs[0]) => {
                Some(right.then(|right| with_inputs(plan, vec![plan.inputs[0].clone(), right])))
            }
            [Some(left), Some(right)] => in_place(plan, join, [left, right])
                .or_else(|| self.exchange(plan, join, [left, right], may_copy)),
            _ => None,
        }
    }

    /// Broadcasts one input or shuffles both, whichever sends the fewest rows.
    fn exchange(
        &self,
        plan: &Operator,
        join: &Join,
        inputs: [&Spread; 2],
        may_copy: [bool; 2],
    ) -> Option<Spread> {
        let rows = inputs.map(|input| input.plan.estimate.rows);
        let fits = |side: &usize| {
            may_copy[*side] && rows[*side] * ROW_BYTES <= self.optimizer.tuning.work_bytes as f64
        };
        // The senders keep a copy too, so the larger input is never broadcast.
        let copies = |side: usize| inputs[1 - side].workers.len().max(2) as f64;
        let broadcasts = [1, 0]
            .into_iter()
            .filter(fits)
            .map(|side| (rows[side] * copies(side), Some(side)));
        let shuffle = (!join.keys[0].is_empty()).then_some((rows[0] + rows[1], None));
        let (_, copied) = broadcasts
            .chain(shuffle)
            .min_by(|a, b| a.0.total_cmp(&b.0))?;
        let sent = [0, 1].map(|side| match copied {
            None => inputs[side].send(Exchange::Shuffle(join.keys[side].clone())),
            Some(copied) if copied == side => inputs[side].send(Exchange::Broadcast),
            Some(_) => inputs[side].clone(),
        });
        Some(Spread::combining(
            plan,
            &sent.each_ref(),
            copied.and_then(|side| inputs[1 - side].partitioning.clone()),
        ))
    }
}

/// One of the workers also computes any constant inputs, such as the empty grouping set's row.
fn append(
    plan: &Operator,
    columns: &[Column],
    sides: &[Vec<Expr>],
    inputs: &[Option<&Spread>],
) -> Option<Spread> {
    let worker = *inputs.iter().flatten().next()?.workers.first()?;
    let spreads = inputs.iter().zip(&plan.inputs).map(|(spread, own)| {
        spread
            .cloned()
            .or_else(|| is_constant(own).then(|| Spread::on(worker, own)))
    });
    let inputs: Vec<_> = spreads.collect::<Option<_>>()?;
    let ids = || columns.iter().map(|(id, _)| *id);
    let each = inputs
        .iter()
        .zip(sides)
        .map(|(input, side)| Some(input.partitioning.as_ref()?.through(ids().zip(side))));
    Some(Spread::combining(
        plan,
        &Vec::from_iter(&inputs),
        each.reduce(|all, own| all?.combine(&own?, |a, b| a & b))?,
    ))
}

/// Applications expect the branches of a `UNION ALL` in order, such as a header row first.
fn ends_with_union(plan: &Operator) -> bool {
    match plan.kind {
        Kind::Filter(_) | Kind::Map(_) => ends_with_union(&plan.inputs[0]),
        Kind::Append(..) => plan
            .inputs
            .iter()
            .any(|input| !matches!(input.kind, Kind::Scan(_))),
        _ => false,
    }
}

/// The join of inputs whose matching rows are on the same worker.
fn in_place(plan: &Operator, join: &Join, inputs @ [left, right]: [&Spread; 2]) -> Option<Spread> {
    let shared = left
        .partitioning
        .as_ref()
        .zip(right.partitioning.as_ref())
        .and_then(|(left, right)| {
            let is_joined = |(own, other)| {
                join.keys[0]
                    .iter()
                    .zip(&join.keys[1])
                    .any(|(a, b)| is_among(a, own) && is_among(b, other))
            };
            left.combine(right, |a, b| a | b)
                .filter(|_| left.key.iter().zip(&right.key).all(is_joined))
        });
    let is_together =
        shared.is_some() || (left.workers.len() == 1 && left.workers == right.workers);
    // The key of an outer join's nullable side is NULL on any worker.
    let partitioning = match join.kind {
        JoinKind::Full => None,
        JoinKind::Inner if shared.is_some() => shared,
        _ => left.partitioning.clone(),
    };
    is_together.then(|| Spread::combining(plan, &inputs, partitioning))
}
