//! Equality under a nondeterministic collation, and that of `tsquery`, which ignores weights.
//!
//! Operators compare and hash text by its bytes. Wherever equal values must meet, the binder gives
//! them the values' sort keys instead. Where that is not possible, it refuses the statement.

use sql_types::{
    Datum, Error, FrameExclusion, Function, NO_TYPMOD, Result, Type, resolve_function,
};

use super::Binder;
use super::coerce::types_of;
use super::collation::{depends_on_collation, relabeled};
use super::query::Selection;
use super::scalar::row;
use super::scope::Item;
use crate::{
    AggregateCall, ColumnId, Comparison, Expr, ExprKind, FrameBound, FrameUnits, Node, Plan,
    SetKind, SortKey, WindowCall,
};

/// Besides regular expressions, the functions and operators that look for a part of a text or of an
/// array by its bytes. PostgreSQL refuses those for text too.
const SEARCHES: &str = "~~ !~~ ~~* !~~* ^@ like position replace split_part starts_with \
    string_to_array string_to_table strpos array_position array_positions array_remove \
    array_replace";

pub(super) fn refusal(feature: &str) -> Error {
    Error::unsupported(format_args!(
        "{feature} with a nondeterministic collation or a tsquery"
    ))
    .with_hint("Choose a deterministic collation with COLLATE, or cast a tsquery to text.")
}

pub(super) fn is_regex(function: &Function) -> bool {
    match function.name {
        "~" | "!~" | "~*" | "!~*" => true,
        "substring" => function.args.get(1) == Some(&Type::Text),
        name => name.starts_with("regexp_"),
    }
}

fn is_search(function: &Function) -> bool {
    is_regex(function) || SEARCHES.split(' ').any(|name| name == function.name)
}

impl Binder<'_> {
    /// Whether these values can be equal although their bytes differ.
    pub(super) fn is_nondeterministic<'e>(
        &self,
        values: impl IntoIterator<Item = &'e Expr, IntoIter: Clone>,
    ) -> Result<bool> {
        let values = values.into_iter();
        let nested = self.nested_collations(values.clone())?;
        Ok(nested.affects_equality() || self.derive(values)?.affects_equality())
    }

    /// What to hash or compare in place of a value, if that is not the value itself.
    pub(super) fn equality_key(&self, value: &Expr) -> Result<Option<Expr>> {
        if !matches!(value.kind, ExprKind::Row(_)) {
            if !self.is_nondeterministic([value])? {
                return Ok(None);
            }
            return Ok(self.collated(vec![value.clone()])?.pop());
        }
        let fields = self.equality_keys(value.args.clone())?;
        Ok((fields != value.args).then(|| row(fields)))
    }

    /// Replaces those of the values that have such a key.
    pub(super) fn equality_keys(&self, values: Vec<Expr>) -> Result<Vec<Expr>> {
        let keys = values
            .into_iter()
            .map(|value| Ok(self.equality_key(&value)?.unwrap_or(value)));
        keys.collect()
    }

    pub(super) fn reject_search(&self, function: &Function, args: &[Expr]) -> Result<()> {
        if is_search(function) && self.is_nondeterministic(args)? {
            return Err(refusal(&format!("searching by {}", function.name)));
        }
        Ok(())
    }

    /// Makes an aggregate with `DISTINCT` follow the collations of its arguments.
    pub(super) fn collate_distinct(&self, call: &mut AggregateCall) -> Result<()> {
        let keys = self.equality_keys(call.args.clone())?;
        if call.function.name == "count" {
            call.function = resolve_function("count", &types_of(&keys))?;
            call.args = keys;
            return Ok(());
        }
        if keys != call.args {
            return Err(refusal("DISTINCT in an aggregate other than count"));
        }
        // The distinct values are aggregated in ascending order.
        let mut order = Vec::new();
        let mut has_language = false;
        for arg in &call.args {
            let expr = self.collated(vec![arg.clone()])?.remove(0);
            has_language |= depends_on_collation(&expr);
            order.push(SortKey {
                expr,
                descending: false,
                nulls_first: false,
            });
        }
        if has_language && call.order.is_empty() {
            call.order = order;
        }
        Ok(())
    }

    /// An aggregate that picks one of a group's equal values, and the expression that reads it.
    pub(super) fn representative(
        &mut self,
        value: &Expr,
    ) -> Result<((ColumnId, AggregateCall), Expr)> {
        if value.ty.is_row() {
            return Err(refusal("grouping by a row that has a field"));
        }
        // The type has no `min`.
        if value.ty == Type::TsQuery {
            let (call, text) = self.representative(&relabeled(value.clone(), Type::Text)?)?;
            return Ok((call, relabeled(text, value.ty)?));
        }
        let function = resolve_function("min", &[value.ty])?;
        let args = self.apply(function.clone(), vec![value.clone()])?.args;
        let id = self.describe(String::new(), value).id;
        let mut result = Expr::column(id, function.ret);
        if result.ty != value.ty {
            let cast = ExprKind::Cast {
                explicit: false,
                typmod: NO_TYPMOD,
            };
            result = Expr::new(cast, vec![result], value.ty);
        }
        Ok(((id, plain_call(function, args)), result))
    }

    /// Whether a set operation must compare keys in place of some of its columns.
    pub(super) fn has_equality_keys(&self, sides: [&Selection; 2]) -> Result<bool> {
        for item in sides.into_iter().flat_map(|side| &side.items) {
            if self.equality_key(&item.expr)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Computes a set operation from the concatenation of its inputs.
    pub(super) fn set_operation_by_keys(
        &mut self,
        kind: SetKind,
        all: bool,
        mut left: Selection,
        mut right: Selection,
    ) -> Result<Selection> {
        if matches!(kind, SetKind::Recursive(_)) {
            return Err(refusal("a recursive UNION without ALL"));
        }
        let flag = |value: bool| Item::new("", Expr::literal(value, Type::Bool));
        left.items.push(flag(false));
        right.items.push(flag(true));
        let Selection {
            mut plan,
            mut items,
        } = self.set_operation(SetKind::Union, true, left, right)?;
        let is_right = items.remove(items.len() - 1).expr;
        let mut values = Vec::new();
        for item in &items {
            values.push(self.comparable(item.expr.clone(), "equality")?);
        }
        let keys = self.equality_keys(values)?;
        if kind == SetKind::Union {
            let plan = plan.then(Node::Distinct(keys, Vec::new()));
            return Ok(Selection { plan, items });
        }

        let mut count = plain_call(resolve_function("count", &[])?, Vec::new());
        count.filter = Some(is_right.clone());
        let right_count = self.add_window(&mut plan, count, keys.clone());
        let row_number = plain_call(resolve_function("row_number", &[])?, Vec::new());
        let side_keys = [keys, vec![is_right.clone()]].concat();
        let position = self.add_window(&mut plan, row_number, side_keys);

        // Each right row matches one left row. Without `ALL`, only the first left row counts.
        let comparison = match kind {
            SetKind::Intersect => Comparison::LtEq,
            _ => Comparison::Gt,
        };
        let mut conditions = vec![!is_right, position.clone().compare(comparison, right_count)];
        if !all {
            let first = Expr::literal(Datum::Int(1), Type::Int8);
            conditions.push(position.compare(Comparison::Eq, first));
        }
        let plan = plan.filter(conditions);
        Ok(Selection { plan, items })
    }

    /// Computes a function over whole partitions, and returns its result column.
    fn add_window(&mut self, plan: &mut Plan, call: AggregateCall, partition: Vec<Expr>) -> Expr {
        let id = self.new_column();
        let result = Expr::column(id, call.function.ret);
        let window = WindowCall {
            call,
            partition,
            order: Vec::new(),
            units: FrameUnits::Range,
            bounds: [FrameBound::Preceding(None), FrameBound::CurrentRow],
            exclusion: FrameExclusion::NoOthers,
        };
        *plan = std::mem::take(plan).then(Node::Window(id, Box::new(window)));
        result
    }
}

fn plain_call(function: Function, args: Vec<Expr>) -> AggregateCall {
    AggregateCall {
        function,
        args,
        distinct: false,
        order: Vec::new(),
        filter: None,
    }
}
