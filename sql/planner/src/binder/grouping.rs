//! Binds `GROUP BY` and `GROUPING`.
//!
//! Several grouping sets become one aggregation, which reads its input once. Each input row is
//! joined with a list of the sets, and is grouped by the number of the set and by the keys, of
//! which those outside the set are NULL. An empty set also gets a placeholder row that no aggregate
//! reads, so that it has a result when there is no input.

use std::collections::BTreeSet;
use std::mem::{replace, take};

use sql_syntax::ast::{self, GroupingSetKind, Node as Ast};
use sql_types::{Datum, Error, Result, Type, sqlstate};

use super::Binder;
use super::equality::refusal;
use super::ordered_set::direct_arguments;
use super::query::check_width;
use super::scalar::returns_set;
use super::scope::{Clause, Relation, RelationKind, bare_name};
use super::select::Targets;
use crate::metadata::{Index, Oid};
use crate::{
    AggregateCall, ColumnId, Expr, ExprKind, JoinKind, Node, Plan, SetKind, SetOperation,
    TableScan, too_complex,
};

/// PostgreSQL's limits.
const MAX_SETS: usize = 4096;
const MAX_CUBE_ELEMENTS: usize = 12;
const MAX_GROUPING_ARGUMENTS: usize = 31;
/// Bounds the memory of a plan.
const MAX_SETS_TIMES_KEYS: usize = 250_000;

/// The result columns of the keys in a grouping set.
type Set = BTreeSet<ColumnId>;
type Definitions = Vec<(ColumnId, Expr)>;

/// A bound `GROUP BY` clause. Without one, a query has a single empty set.
#[derive(Default)]
pub(super) struct Groups {
    keys: Definitions,
    sets: Vec<Set>,
    /// The keys that some set lacks.
    optional: Set,
    /// The select list items that are keys of their own, each with its key: constants, and items
    /// that the list has more than once.
    own_keys: Vec<(usize, ColumnId)>,
    /// The values that are grouped by their sort keys, each with its key.
    collated: Vec<(Expr, ColumnId)>,
    /// For each of those, what the result has in its place.
    representatives: Vec<(Expr, Expr)>,
}

fn grouping_error(message: impl Into<String>) -> Error {
    Error::new(sqlstate::GROUPING_ERROR, message.into())
}

fn check_set_count(count: usize, groups: &Groups) -> Result<()> {
    if count > MAX_SETS {
        Err(too_complex(format_args!(
            "it has more than {MAX_SETS} grouping sets"
        )))
    } else if count * groups.keys.len() > MAX_SETS_TIMES_KEYS {
        Err(too_complex(format_args!(
            "its grouping sets times its grouping keys exceed {MAX_SETS_TIMES_KEYS}"
        )))
    } else {
        Ok(())
    }
}

/// Whether an expression has the same value in every statement.
fn is_literal_value(expr: &Expr) -> bool {
    let is_stable = |part: &Expr| {
        matches!(
            &part.kind,
            ExprKind::Call(function) if function.volatility == sql_types::Volatility::Stable
        )
    };
    expr.is_constant() && !expr.descendants().any(is_stable)
}

fn only_if(condition: Expr, value: Expr) -> Expr {
    let ty = value.ty;
    Expr::new(
        ExprKind::Case,
        vec![condition, value, Expr::literal(Datum::Null, ty)],
        ty,
    )
}

impl Binder<'_> {
    /// Adds a call of `GROUPING` to the current query and returns its result column.
    pub(super) fn grouping(&mut self, call: &ast::GroupingFunc) -> Result<Expr> {
        if call.args.len() > MAX_GROUPING_ARGUMENTS {
            return Err(Error::new(
                sqlstate::TOO_MANY_ARGUMENTS,
                format!("GROUPING can have at most {MAX_GROUPING_ARGUMENTS} arguments"),
            ));
        }
        let args = self
            .exprs(&call.args)?
            .into_iter()
            .map(|arg| self.resolve_unknown(arg))
            .collect::<Result<Vec<_>>>()?;
        self.reject_outer(args.iter(), "GROUPING")?;
        if let Clause::Sets(clause) | Clause::Plain(clause) = self.level.clause {
            return Err(grouping_error(format!(
                "grouping operations are not allowed in {clause}"
            )));
        }
        if let Some((id, _)) = self
            .level
            .groupings
            .iter()
            .find(|(_, other)| *other == args)
        {
            return Ok(Expr::column(*id, Type::Int4));
        }
        let id = self.new_column();
        self.level.groupings.push((id, args));
        check_width(self.level.groupings.len()).map(|()| Expr::column(id, Type::Int4))
    }

    pub(super) fn group_by(
        &mut self,
        select: &ast::SelectStmt,
        targets: &mut Targets,
    ) -> Result<Groups> {
        let mut groups = Groups::default();
        let mut common = Set::new();
        let mut sets = vec![Set::new()];
        for item in &select.group_clause {
            match &self.sets(item, targets, &mut groups)?[..] {
                [only] => common.extend(only),
                others => {
                    check_set_count(sets.len() * others.len(), &groups)?;
                    sets = sets
                        .iter()
                        .flat_map(|set| others.iter().map(move |other| set | other))
                        .collect();
                }
            }
        }
        check_set_count(sets.len(), &groups)?;
        if select.group_distinct {
            sets = Vec::from_iter(
                sets.into_iter()
                    .map(|set| &set - &common)
                    .collect::<BTreeSet<_>>(),
            );
        }
        groups.sets = sets.into_iter().map(|set| &set | &common).collect();
        groups.optional = groups
            .keys
            .iter()
            .map(|(id, _)| *id)
            .filter(|id| groups.sets.iter().any(|set| !set.contains(id)))
            .collect();
        for (position, id) in groups
            .own_keys
            .iter()
            .filter(|_| !groups.optional.is_empty())
        {
            let expr = &mut targets.items[*position].expr;
            if groups.optional.contains(id) || !expr.is_constant() {
                *expr = Expr::column(*id, self.resolve_unknown(expr.clone())?.ty);
            }
        }
        Ok(groups)
    }

    /// The sets that an item of `GROUP BY` or `GROUPING SETS` stands for.
    fn sets(&mut self, item: &Ast, targets: &Targets, groups: &mut Groups) -> Result<Vec<Set>> {
        let Ast::GroupingSet(list) = item else {
            return Ok(vec![self.keys(item, targets, groups)?]);
        };
        if list.kind == GroupingSetKind::Cube && list.content.len() > MAX_CUBE_ELEMENTS {
            return Err(Error::new(
                sqlstate::TOO_MANY_COLUMNS,
                format!("CUBE is limited to {MAX_CUBE_ELEMENTS} elements"),
            ));
        }
        let mut sets = if list.kind == GroupingSetKind::Sets {
            Vec::new()
        } else {
            vec![Set::new()]
        };
        for element in &list.content {
            let more = if list.kind == GroupingSetKind::Sets {
                self.sets(element, targets, groups)?
            } else {
                let keys = self.keys(element, targets, groups)?;
                sets[if list.kind == GroupingSetKind::Rollup {
                    sets.len() - 1
                } else {
                    0
                }..]
                    .iter()
                    .map(|set| set | &keys)
                    .collect()
            };
            sets.extend(more);
            check_set_count(sets.len(), groups)?;
        }
        Ok(sets)
    }

    /// Binds an expression or a parenthesized list of them.
    fn keys(&mut self, item: &Ast, targets: &Targets, groups: &mut Groups) -> Result<Set> {
        let position = match item {
            Ast::RowExpr(row)
                if !row.args.is_empty() && row.row_format != ast::CoercionForm::Call =>
            {
                let sets = row
                    .args
                    .iter()
                    .map(|item| self.keys(item, targets, groups))
                    .collect::<Result<Vec<_>>>()?;
                return Ok(sets.into_iter().flatten().collect());
            }
            // Unlike in ORDER BY, an input column takes precedence over an output name.
            _ if self
                .level
                .columns()
                .any(|column| Some(&*column.name) == bare_name(item)) =>
            {
                None
            }
            _ => self.referenced(targets, item, "GROUP BY")?,
        };
        let key = match position {
            Some(position) => self.copy(&targets.items[position].expr)?,
            None => self.expr_in(Clause::Sets("GROUP BY"), item)?,
        };
        let columns = key.columns();
        if self
            .level
            .aggregates
            .iter()
            .map(|(id, _)| id)
            .chain(self.level.groupings.iter().map(|(id, _)| id))
            .any(|id| columns.contains(id))
        {
            return Err(grouping_error(
                "aggregate functions are not allowed in GROUP BY",
            ));
        }
        if self
            .level
            .windows
            .iter()
            .any(|(id, _)| columns.contains(id))
        {
            return Err(Error::new(
                sqlstate::WINDOWING_ERROR,
                "window functions are not allowed in GROUP BY",
            ));
        }
        let listed = position.or_else(|| targets.items.iter().position(|item| item.expr == key));
        let is_repeated = |position: &usize| {
            targets
                .items
                .iter()
                .filter(|item| item.expr == targets.items[*position].expr)
                .count()
                > 1
        };
        let own = listed.filter(|position| key.is_constant() || is_repeated(position));
        let key = self.comparable(key, "equality")?;
        if let Some(sort_key) = self.equality_key(&key)? {
            return self.collated_key(key, sort_key, groups);
        }
        let known = match own {
            Some(position) => groups
                .own_keys
                .iter()
                .find(|(other, _)| *other == position)
                .map(|(_, id)| *id),
            None => groups.key(&key),
        };
        if let Some(id) = known {
            return Ok(Set::from([id]));
        }
        let id = self.describe(String::new(), &key).id;
        groups.keys.push((id, key));
        groups.own_keys.extend(own.map(|position| (position, id)));
        check_width(groups.keys.len()).map(|()| Set::from([id]))
    }

    /// Groups a value of a nondeterministic collation.
    fn collated_key(&mut self, value: Expr, sort_key: Expr, groups: &mut Groups) -> Result<Set> {
        // The value is evaluated a second time, for its representative.
        if value.is_volatile() || returns_set(&value) {
            return Err(refusal("grouping by a volatile or set-returning function"));
        }
        let id = groups.key(&sort_key).unwrap_or_else(|| {
            let id = self.new_column();
            groups.keys.push((id, sort_key));
            id
        });
        groups.collated.push((value, id));
        check_width(groups.keys.len()).map(|()| Set::from([id]))
    }

    /// Adds the aggregates that give each group one of its equal values.
    fn add_representatives(
        &mut self,
        groups: &mut Groups,
        calls: &mut Vec<(ColumnId, AggregateCall)>,
    ) -> Result<()> {
        for (value, key) in &groups.collated {
            let (call, mut result) = self.representative(value)?;
            calls.push(call);
            if groups.optional.contains(key) {
                let found = groups.keys.iter().find(|(id, _)| id == key);
                let key_type = found.map_or(Type::Bytea, |(_, key)| key.ty);
                result = only_if(!Expr::column(*key, key_type).null_test(), result);
            }
            groups.representatives.push((value.clone(), result));
        }
        Ok(())
    }

    /// Aggregates the plan's rows, and rewrites the expressions that are evaluated afterward to
    /// read the result.
    pub(super) fn group(
        &mut self,
        mut plan: Plan,
        mut groups: Groups,
        above: Vec<&mut Expr>,
    ) -> Result<Plan> {
        let input: Vec<_> = plan.columns().into_keys().collect();
        let mut calls = take(&mut self.level.aggregates);
        self.add_representatives(&mut groups, &mut calls)?;
        for expr in above {
            self.read_groups(expr, &mut groups, &input)?;
        }
        // An aggregate cannot read the result of another.
        groups.representatives.clear();
        for expr in calls
            .iter_mut()
            .flat_map(|(_, call)| direct_arguments(call))
        {
            self.read_groups(expr, &mut groups, &input)?;
        }
        let mut masks = Vec::new();
        for (id, args) in take(&mut self.level.groupings) {
            let message =
                "arguments to GROUPING must be grouping expressions of the associated query level";
            let is_listed = |id: &ColumnId| groups.sets.iter().any(|set| set.contains(id));
            let keys = args.iter().map(|arg| {
                let collated = groups.collated.iter().find(|(value, _)| value == arg);
                groups
                    .key(arg)
                    .or(collated.map(|(_, id)| *id))
                    .filter(is_listed)
                    .ok_or_else(|| arg.location.attach_to(grouping_error(message)))
            });
            masks.push((id, keys.collect::<Result<Vec<_>>>()?));
        }
        plan = self.expand_sets(plan, groups.keys.iter_mut().map(|(_, key)| key).collect())?;
        if groups.sets.len() > 1 {
            plan = self.repeat_for_sets(plan, &mut groups, &mut calls, &take(&mut masks))?;
        }
        calls
            .iter_mut()
            .flat_map(|(_, call)| direct_arguments(call))
            .for_each(|expr| expr.inline(&groups.keys));
        Ok(plan.then(Node::Aggregate(groups.keys, calls)).map(
            masks
                .into_iter()
                .map(|(id, _)| (id, Expr::literal(0, Type::Int4)))
                .collect(),
        ))
    }

    /// Rewrites an expression to read the group keys instead of the `input` columns.
    fn read_groups(
        &mut self,
        expr: &mut Expr,
        groups: &mut Groups,
        input: &[ColumnId],
    ) -> Result<()> {
        if let Some(id) = groups.key(expr).filter(|_| !is_literal_value(expr)) {
            *expr = Expr::column(id, expr.ty);
            return Ok(());
        }
        let mut representatives = groups.representatives.iter();
        if let Some((_, result)) = representatives.find(|(value, _)| value == expr) {
            *expr = result.clone();
            return Ok(());
        }
        let Some(id) = expr.as_column().filter(|id| input.contains(id)) else {
            return expr
                .args
                .iter_mut()
                .try_for_each(|arg| self.read_groups(arg, groups, input));
        };
        let Some(table) = self
            .level
            .relations()
            .find_map(|relation| groups.determine(relation, id))
        else {
            let mut columns = self
                .level
                .relations()
                .flat_map(|relation| relation.columns.iter().map(move |item| (relation, item)));
            let name = columns
                .find(|(_, item)| item.expr == *expr)
                .map_or("*".into(), |(relation, item)| {
                    format!("{}.{}", relation.name, item.name)
                });
            let message = format!(
                "column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate \
                 function"
            );
            return Err(expr.location.attach_to(grouping_error(message)));
        };
        self.note(|notes| _ = notes.grouped_tables.insert(table));
        let column = self.describe(String::new(), expr);
        groups
            .keys
            .push((column.id, replace(expr, column.reference())));
        Ok(())
    }

    /// Repeats each row for each set, and makes the keys and calls read those rows. The results of
    /// `GROUPING` become further keys.
    fn repeat_for_sets(
        &mut self,
        plan: Plan,
        groups: &mut Groups,
        calls: &mut [(ColumnId, AggregateCall)],
        masks: &[(ColumnId, Vec<ColumnId>)],
    ) -> Result<Plan> {
        self.count_operator()?;
        let has_empty_set = groups.sets.iter().any(Set::is_empty);
        let (plan, operands) =
            self.compute_operands(plan, &mut groups.keys, calls, has_empty_set)?;
        // Each set has its number, its result of each `GROUPING`, and whether it has each optional
        // key.
        let mut rows = Vec::new();
        for (number, set) in (0..).zip(&groups.sets) {
            let masks = masks.iter().map(|(_, keys)| {
                keys.iter()
                    .fold(0, |mask, key| 2 * mask + i32::from(!set.contains(key)))
            });
            let numbers = std::iter::once(number)
                .chain(masks)
                .map(|number| Expr::literal(number, Type::Int4));
            let values = numbers.chain(
                groups
                    .optional
                    .iter()
                    .map(|key| Expr::literal(set.contains(key), Type::Bool)),
            );
            rows.push(
                values
                    .map(|value| self.copy(&value))
                    .collect::<Result<Vec<_>>>()?,
            );
        }
        let of_empty_sets: Vec<_> = rows
            .iter()
            .zip(&groups.sets)
            .filter(|(_, set)| set.is_empty())
            .map(|(row, _)| row.clone())
            .collect();
        let (list, columns) = self.constant_rows(rows);
        let (numbers, flags) = columns.split_at(1 + masks.len());
        for ((_, key), flag) in groups
            .keys
            .iter_mut()
            .filter(|(id, _)| groups.optional.contains(id))
            .zip(flags)
        {
            *key = only_if(flag.clone(), key.clone());
        }
        let ids = std::iter::once(self.new_column()).chain(masks.iter().map(|(id, _)| *id));
        groups.keys.extend(ids.zip(numbers.iter().cloned()));
        let repeated = plan.join(JoinKind::Inner, list, Vec::new());
        if !has_empty_set {
            return Ok(repeated);
        }
        let (placeholders, mut padded) = self.constant_rows(of_empty_sets);
        padded.extend(
            operands
                .iter()
                .map(|operand| Expr::literal(Datum::Null, operand.ty)),
        );
        let read = [columns, operands].concat();
        let merged: Vec<_> = read.iter().map(|_| self.new_column()).collect();
        let renames: Definitions = read
            .iter()
            .zip(&merged)
            .filter_map(|(old, new)| Some((old.as_column()?, Expr::column(*new, old.ty))))
            .collect();
        let operands = calls.iter_mut().flat_map(|(_, call)| row_operands(call));
        groups
            .keys
            .iter_mut()
            .map(|(_, key)| key)
            .chain(operands)
            .for_each(|expr| expr.inline(&renames));
        let union = SetOperation {
            kind: SetKind::Union,
            all: true,
            columns: merged,
            sides: [read, padded],
        };
        Ok(Plan {
            node: Node::SetOperation(union),
            inputs: vec![repeated, placeholders],
        })
    }

    /// Computes what the keys and calls read from each row, once for all sets. Returns the columns
    /// that they then read.
    fn compute_operands(
        &mut self,
        plan: Plan,
        keys: &mut Definitions,
        calls: &mut [(ColumnId, AggregateCall)],
        has_placeholders: bool,
    ) -> Result<(Plan, Vec<Expr>)> {
        let mut filters = Definitions::new();
        let mut values = Definitions::new();
        let mut compute = |expr: &mut Expr, definitions: &mut Definitions| {
            let known = definitions
                .iter()
                .find(|(_, other)| other == expr && !other.is_volatile())
                .map(|(id, _)| *id);
            let id = known.unwrap_or_else(|| self.new_column());
            let definition = replace(expr, Expr::column(id, expr.ty));
            definitions.extend(known.is_none().then_some((id, definition)));
        };
        keys.iter_mut()
            .for_each(|(_, key)| compute(key, &mut values));
        for (_, call) in calls {
            call.filter
                .iter_mut()
                .for_each(|filter| compute(filter, &mut filters));
            // A placeholder has only NULLs, which a strict function skips anyway.
            let skips_nulls = call.function.strict && !call.args.is_empty();
            let guard = call.filter.take();
            for expr in row_operands(call) {
                if let Some(guard) = guard.as_ref().filter(|_| expr.as_column().is_none()) {
                    *expr = only_if(guard.clone(), expr.clone());
                }
                compute(expr, &mut values);
            }
            call.filter = guard.or_else(|| {
                (has_placeholders && !skips_nulls).then(|| Expr::literal(true, Type::Bool))
            });
            call.filter
                .iter_mut()
                .for_each(|filter| compute(filter, &mut values));
        }
        let columns = values
            .iter()
            .map(|(id, value)| Expr::column(*id, value.ty))
            .collect();
        check_width(values.len()).map(|()| (plan.map(filters).map(values), columns))
    }

    fn constant_rows(&mut self, rows: Vec<Vec<Expr>>) -> (Plan, Vec<Expr>) {
        let ids: Vec<_> = rows[0].iter().map(|_| self.new_column()).collect();
        let columns = ids
            .iter()
            .zip(&rows[0])
            .map(|(id, value)| Expr::column(*id, value.ty))
            .collect();
        (Plan::leaf(Node::Values(ids, rows)), columns)
    }
}

/// The expressions of a call, except for its direct arguments.
fn row_operands(call: &mut AggregateCall) -> impl Iterator<Item = &mut Expr> {
    let direct = direct_arguments(call).len();
    call.args[direct..]
        .iter_mut()
        .chain(call.order.iter_mut().map(|key| &mut key.expr))
        .chain(&mut call.filter)
}

impl Groups {
    fn key(&self, expr: &Expr) -> Option<ColumnId> {
        self.keys
            .iter()
            .find(|(_, key)| key == expr)
            .map(|(id, _)| *id)
    }

    /// The table, if the column belongs to the relation and every set includes the relation's
    /// primary key.
    fn determine(&self, relation: &Relation, column: ColumnId) -> Option<Oid> {
        let RelationKind::Stored(TableScan { table, first }) = &relation.kind else {
            return None;
        };
        let is_grouped = |position: &usize| {
            let plain = self.keys.iter().map(|(id, key)| (key, id));
            let collated = self.collated.iter().map(|(value, id)| (value, id));
            plain.chain(collated).any(|(value, id)| {
                value.as_column() == Some(first + position) && !self.optional.contains(id)
            })
        };
        let is_determined = (*first..=first + table.key_position()).contains(&column)
            && table
                .declared_primary_key()
                .and_then(Index::columns)
                .is_some_and(|positions| positions.iter().all(is_grouped));
        is_determined.then_some(table.oid)
    }
}
