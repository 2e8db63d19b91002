//! Chooses operators for aggregates and `DISTINCT`.

use std::sync::Arc;

use sql_executor::Estimate;
use sql_planner::{AggregateCall, ColumnId, Expr, ExprKind, JoinKind, Plan, SortKey};
use sql_types::{Datum, Type, resolve_function};

use super::build::{map, operator, streaming, with_signature};
use super::cost;
use super::feedback::hash;
use super::goal::Goal;
use super::search::Optimizer;
use super::sorting::ascending;
use crate::operator::{Aggregate, Join, JoinMethod, Kind, Tree, operands};
use crate::rewrite::{Columns, new_column};

pub(super) type Keys = [(ColumnId, Expr)];
pub(super) type Calls = [(ColumnId, AggregateCall)];

/// A call of a built-in aggregate, without any clauses.
pub(super) fn plain_call(name: &str, args: Vec<Expr>) -> Option<AggregateCall> {
    let types: Vec<Type> = args.iter().map(|arg| arg.ty).collect();
    Some(AggregateCall {
        function: resolve_function(name, &types).ok()?,
        args,
        distinct: false,
        order: Vec::new(),
        filter: None,
    })
}

/// Computes each `FILTER` condition once, and keeps the operands of its call from being evaluated
/// on the rows that it rejects, where they might fail.
pub(super) fn guard_filtered_calls<'a>(
    input: Tree,
    calls: impl Iterator<Item = &'a mut AggregateCall>,
) -> Tree {
    let mut conditions = Vec::new();
    for call in calls {
        let Some(filter) = &mut call.filter else {
            continue;
        };
        if filter.as_column().is_none() {
            let id = new_column();
            let condition = std::mem::replace(filter, Expr::column(id, Type::Bool));
            conditions.push((id, condition));
        }
        let sort_keys = call.order.iter_mut().map(|key| &mut key.expr);
        for operand in call.args.iter_mut().chain(sort_keys) {
            // Reading a column or a constant is harmless.
            if operand.args.is_empty() && !operand.is_volatile() {
                continue;
            }
            let null = Expr::literal(Datum::Null, operand.ty);
            let branches = vec![filter.clone(), operand.clone(), null];
            *operand = Expr::new(ExprKind::Case, branches, operand.ty);
        }
    }
    map(input, conditions)
}

impl Optimizer<'_> {
    pub(super) fn aggregate(
        &self,
        input: &Plan,
        keys: &Keys,
        calls: &Calls,
        goal: &Goal,
    ) -> Option<Tree> {
        // Only the keys exist in the input. A volatile one would have another value there.
        let mut input_goal = goal.translate(|value| {
            let column = value.as_column()?;
            let (_, key) = keys.iter().find(|(id, _)| *id == column)?;
            (!key.is_volatile()).then(|| key.clone())
        })?;
        // A lookup by keys finds all rows of their groups.
        if goal.is_lookup() {
            let input = self.search(input, &input_goal)?;
            return Some(self.group(input, keys.to_vec(), calls, 0));
        }

        let mut plans = Vec::new();
        if !goal.is_ordered() {
            plans.push(self.hash_aggregate(input, keys, calls));
            // Sorted input yields its first groups early, and needs no large hash table.
            let may_prefer_sorted = goal.fraction < 1.0 || !self.tuning.hash_aggregate;
            if may_prefer_sorted
                && let Some((_, key)) = keys.first()
                && !key.is_volatile()
            {
                input_goal.order.push(ascending(key));
            }
        }
        if input_goal.is_ordered() {
            plans.push(self.sorted_aggregate(input, keys, calls, &input_goal));
        }
        plans.push(self.extremes_from_indexes(input, keys, calls));
        goal.cheapest(plans)
    }

    fn hash_aggregate(&self, input: &Plan, keys: &Keys, calls: &Calls) -> Option<Tree> {
        let input = self.search(input, &Goal::ALL_ROWS)?;
        match self.parallel_aggregate(&input, keys, calls) {
            Some(parallel) => Some(parallel),
            None => Some(self.group(input, keys.to_vec(), calls, 0)),
        }
    }

    /// Aggregates input in the order of `input_goal`, which consists of keys.
    fn sorted_aggregate(
        &self,
        input: &Plan,
        keys: &Keys,
        calls: &Calls,
        input_goal: &Goal,
    ) -> Option<Tree> {
        let is_sorted = |key: &Expr| input_goal.order.iter().any(|sort| sort.expr == *key);
        let (mut reordered_keys, unsorted_keys): (Vec<_>, Vec<_>) =
            keys.iter().cloned().partition(|(_, key)| is_sorted(key));
        let presorted = reordered_keys.len();
        reordered_keys.extend(unsorted_keys);
        // Hashing the rows and sorting the groups beats sorting the rows, unless it is disabled.
        let input = if self.tuning.hash_aggregate {
            self.search(input, input_goal)?
        } else {
            self.sorted(input, &input_goal.order, input_goal.fraction)?
        };
        Some(self.group(input, reordered_keys, calls, presorted))
    }

    /// The aggregate of an input that is sorted by the first `presorted` keys.
    pub(super) fn group(
        &self,
        input: Tree,
        keys: Vec<(ColumnId, Expr)>,
        calls: &Calls,
        presorted: usize,
    ) -> Tree {
        debug_assert!(presorted <= keys.len());
        let mut calls = calls.to_vec();
        let input = guard_filtered_calls(input, calls.iter_mut().map(|(_, call)| call));
        let input_rows = input.estimate.rows;
        let key_values = || keys.iter().map(|(_, key)| key);

        // Without keys, there is always one row. The hash tells keys from a filter's conditions.
        let mut signature = None;
        if !keys.is_empty()
            && let Some(input_signature) = input.signature
        {
            signature = self
                .estimates
                .signature(hash(input_signature), key_values());
        }
        let estimated_groups = self.estimates.groups(key_values(), input_rows);
        let groups = self.estimates.corrected(signature, estimated_groups);

        let call_operands = calls.iter().flat_map(|(_, call)| operands(call));
        let cost_per_row = cost::of_all(key_values().chain(call_operands))
            + cost::ACCUMULATE * calls.len() as f64
            + cost::PROBE * keys.len() as f64;
        let is_hashed = presorted == 0 && !keys.is_empty();
        let penalty = cost::penalty(is_hashed && !self.tuning.hash_aggregate);
        let total =
            penalty + input.estimate.total + input_rows * cost_per_row + groups * cost::BUILD;
        // The groups of a run of equal presorted keys are returned at its end.
        let runs = self
            .estimates
            .groups(key_values().take(presorted), input_rows);
        let estimate = Estimate {
            rows: groups,
            startup: cost::of_first_run(input.estimate.startup, total, runs),
            total,
        };
        let aggregate = Kind::Aggregate(Aggregate {
            keys,
            calls,
            presorted,
            is_partial: false,
        });
        with_signature(operator(aggregate, vec![input], estimate), signature)
    }

    /// Reads each `min` and `max` from the start or the end of an index, and joins those rows.
    fn extremes_from_indexes(&self, input: &Plan, keys: &Keys, calls: &Calls) -> Option<Tree> {
        let is_plain_extreme = |call: &AggregateCall| {
            matches!(call.function.name, "min" | "max")
                && call.function.routine().is_none()
                && call.filter.is_none()
                && !call.args[0].is_volatile()
        };
        let has_only_extremes = calls.iter().all(|(_, call)| is_plain_extreme(call));
        // Each call reads the input again, and only a part of it.
        if !keys.is_empty() || !has_only_extremes || input.is_volatile() {
            return None;
        }
        let one_row_fraction = 1.0 / self.search(input, &Goal::ALL_ROWS)?.estimate.rows;
        let mut joined = None;
        for (id, call) in calls {
            let extreme = self.extreme_from_index(input, *id, call, one_row_fraction)?;
            let columns = Columns::from([(*id, call.function.ret)]);
            joined = Some(match joined {
                Some(left) => join_single_rows(left, extreme, columns),
                None => extreme,
            });
        }
        joined
    }

    fn extreme_from_index(
        &self,
        input: &Plan,
        id: ColumnId,
        call: &AggregateCall,
        one_row_fraction: f64,
    ) -> Option<Tree> {
        let value = &call.args[0];
        let is_max = call.function.name == "max";
        // An index has its NULLs last, so reading it backward meets them first.
        let key = SortKey {
            expr: value.clone(),
            descending: is_max,
            nulls_first: is_max,
        };
        let goal = Goal::sorted(&[key], one_row_fraction);
        let is_not_null = !value.clone().null_test();
        let values = self.filter_part(self.search(input, &goal)?, vec![&is_not_null]);
        let estimate = Estimate {
            rows: 1.0,
            startup: values.estimate.startup,
            total: goal.cost(&values),
        };
        let limit = Kind::Limit(Some(Expr::literal(1, Type::Int8)), None);
        let first = operator(limit, vec![values], estimate);
        // The aggregate stays, because it returns NULL if there is no row.
        Some(self.group(first, Vec::new(), &[(id, call.clone())], 0))
    }

    /// The first row of each group, in the order of `preference`. Only `DISTINCT ON` has one.
    pub(super) fn distinct(
        &self,
        input: &Plan,
        keys: &[Expr],
        preference: &[SortKey],
        goal: &Goal,
    ) -> Option<Tree> {
        if goal.is_lookup() {
            // A lookup by keys finds all rows of their groups, but in no particular order.
            if !preference.is_empty() {
                return None;
            }
            let input_goal = goal.translate(|value| keys.contains(value).then(|| value.clone()))?;
            return Some(self.unique(self.search(input, &input_goal)?, keys.to_vec()));
        }
        if preference.is_empty() {
            return Some(self.unique(self.search(input, goal)?, keys.to_vec()));
        }

        // One order must serve both. Within a group, the goal sorts only by its other values, so
        // those must agree with the preference as far as both go.
        let mut order = goal.order.clone();
        let mut within_group = goal.order.clone();
        within_group.retain(|key| !keys.contains(&key.expr));
        if let Some(rest) = preference.strip_prefix(&within_group[..]) {
            order.extend_from_slice(rest);
        } else if !within_group.starts_with(preference) {
            return None;
        }
        let input = self.sorted(input, &order, goal.fraction)?;
        Some(self.unique(input, keys.to_vec()))
    }

    /// Keeps the first of the rows with equal keys, and the order of the input.
    pub(super) fn unique(&self, input: Tree, keys: Vec<Expr>) -> Tree {
        let rows = self.estimates.groups(&keys, input.estimate.rows);
        let cost_per_row = cost::of_all(&keys) + cost::BUILD;
        streaming(Kind::Distinct(keys), input, rows, cost_per_row)
    }
}

fn join_single_rows(left: Tree, right: Tree, right_columns: Columns) -> Tree {
    let total = left.estimate.total + right.estimate.total;
    let estimate = Estimate {
        rows: 1.0,
        startup: total,
        total,
    };
    let join = Join {
        kind: JoinKind::Inner,
        method: JoinMethod::BuildRight,
        keys: vec![Vec::new(), Vec::new()],
        residual: Vec::new(),
        right_columns: Arc::new(right_columns),
    };
    operator(Kind::Join(join), vec![left, right], estimate)
}
