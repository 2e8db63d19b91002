//! Binds operators, predicates and subquery expressions.

use sql_types::{Datum, Error, Result, Type, cast_is_noop, common_type, resolve_operator, sqlstate};
use sqlparser::ast::{self, BinaryOperator, Expr as Ast};

use super::coerce::types_of;
use super::query::Selection;
use super::scalar::{array, fields, is_row_constructor, negate_if, unparenthesized};
use super::scope::Clause;
use super::{Binder, reject};
use crate::{Comparison, Expr, ExprKind, Node, SubqueryKind};

fn symbol(operator: &BinaryOperator) -> Result<String> {
    match operator {
        BinaryOperator::PGCustomBinaryOperator(parts) => match &parts[..] {
            [symbol] => Ok(symbol.clone()),
            [schema, symbol] if schema.eq_ignore_ascii_case("pg_catalog") => Ok(symbol.clone()),
            _ => Err(Error::new(sqlstate::UNDEFINED_FUNCTION, format!("operator does not exist: {}", parts.join(".")))),
        },
        BinaryOperator::Overlaps => Err(Error::unsupported("OVERLAPS")),
        _ => Ok(operator.to_string()),
    }
}

fn pair_fields(left: Vec<Expr>, right: Vec<Expr>) -> Result<Vec<(Expr, Expr)>> {
    if left.len() != right.len() {
        return Err(Error::syntax("unequal number of entries in row expressions"));
    }
    reject(&[(left.is_empty(), "comparing rows of zero length")])?;
    Ok(left.into_iter().zip(right).collect())
}

impl Binder<'_> {
    pub(super) fn operation(&mut self, whole: &Ast) -> Result<Expr> {
        let (negated, expr) = match whole {
            Ast::BinaryOp { left: _, op: op @ (BinaryOperator::And | BinaryOperator::Or), right: _ } => (false, self.logical(op, whole)),
            Ast::BinaryOp { left, op, right } => (false, self.infix(&symbol(op)?, left, right)),
            Ast::UnaryOp { op: ast::UnaryOperator::Not, expr } => (true, self.boolean(expr, "NOT")),
            Ast::UnaryOp { op, expr } => (false, self.expr(expr).and_then(|operand| self.operator(&op.to_string(), vec![operand]))),
            Ast::IsNull(expr) => (false, self.null_test(expr, true)),
            Ast::IsNotNull(expr) => (false, self.null_test(expr, false)),
            Ast::IsTrue(expr) => (false, self.truth_test(expr, false)),
            Ast::IsNotTrue(expr) => (true, self.truth_test(expr, false)),
            Ast::IsFalse(expr) => (true, self.truth_test(expr, true)),
            Ast::IsNotFalse(expr) => (false, self.truth_test(expr, true)),
            Ast::IsUnknown(expr) => (false, self.boolean(expr, "IS UNKNOWN").map(Expr::null_test)),
            Ast::IsNotUnknown(expr) => (true, self.boolean(expr, "IS NOT UNKNOWN").map(Expr::null_test)),
            Ast::IsDistinctFrom(left, right) => (true, self.not_distinct(left, right)),
            Ast::IsNotDistinctFrom(left, right) => (false, self.not_distinct(left, right)),
            Ast::Between { expr, negated, low, high } => (*negated, self.between(expr, low, high)),
            Ast::InList { expr, list, negated } => (*negated, self.in_list(expr, list)),
            Ast::InSubquery { expr, subquery, negated } => (*negated, self.any_row(expr, "=", subquery, false)),
            Ast::AnyOp { left, compare_op, right, is_some: _ } => (false, self.any(left, &symbol(compare_op)?, right, false)),
            // `x op ALL (s)` is `NOT (NOT (x op y) for ANY y in s)`.
            Ast::AllOp { left, compare_op: BinaryOperator::NotEq, right } => (true, self.any(left, "=", right, false)),
            Ast::AllOp { left, compare_op, right } => (true, self.any(left, &symbol(compare_op)?, right, true)),
            Ast::Like { negated, any: false, expr, pattern, escape_char } => {
                (*negated, self.like("~~", expr, pattern, escape_char.as_ref()))
            }
            Ast::ILike { negated, any: false, expr, pattern, escape_char } => {
                (*negated, self.like("~~*", expr, pattern, escape_char.as_ref()))
            }
            Ast::SimilarTo { negated, expr, pattern, escape_char } => (*negated, self.like("~", expr, pattern, escape_char.as_ref())),
            Ast::GroupingSets(_) => return Err(Error::unsupported("GROUPING SETS")),
            Ast::Rollup(_) => return Err(Error::unsupported("ROLLUP")),
            Ast::Cube(_) => return Err(Error::unsupported("CUBE")),
            _ => return Err(Error::unsupported(format_args!("the expression {whole}"))),
        };
        expr.map(|expr| negate_if(negated, expr))
    }

    /// Binds a chain of `AND` or `OR` as one node.
    fn logical(&mut self, operator: &BinaryOperator, mut chain: &Ast) -> Result<Expr> {
        let mut operands = Vec::new();
        while let Ast::BinaryOp { left, op, right } = chain
            && op == operator
        {
            operands.push(&**right);
            chain = left;
        }
        operands.push(chain);
        let (kind, name) = if *operator == BinaryOperator::And { (ExprKind::And, "AND") } else { (ExprKind::Or, "OR") };
        Ok(Expr::new(kind, operands.into_iter().rev().map(|operand| self.boolean(operand, name)).collect::<Result<_>>()?, Type::Bool))
    }

    fn infix(&mut self, symbol: &str, left: &Ast, right: &Ast) -> Result<Expr> {
        let left = self.expr(left)?;
        let right = match unparenthesized(right) {
            Ast::Subquery(query) if is_row_constructor(&left) => super::scalar::row(self.row_subquery(query)?),
            _ => self.expr(right)?,
        };
        self.binary(symbol, left, right)
    }

    pub(super) fn binary(&mut self, symbol: &str, left: Expr, right: Expr) -> Result<Expr> {
        if is_row_constructor(&left) && is_row_constructor(&right) {
            return self.compare_rows(symbol, pair_fields(left.args, right.args)?);
        }
        self.operator(symbol, vec![left, right])
    }

    fn operator(&mut self, symbol: &str, args: Vec<Expr>) -> Result<Expr> {
        let function = resolve_operator(symbol, &types_of(&args))?;
        let Some(comparison) = Comparison::from_symbol(symbol).filter(|_| function.is_plain_comparison()) else {
            return self.apply(function, args);
        };
        let args = args.into_iter().zip(&function.args).map(|(arg, ty)| self.coerce_operand(arg, *ty)).collect::<Result<_>>()?;
        Ok(Expr::new(ExprKind::Compare(comparison), args, Type::Bool))
    }

    /// Applies an operator to copies of the operands.
    pub(super) fn test(&mut self, symbol: &str, left: &Expr, right: &Expr) -> Result<Expr> {
        let (left, right) = (self.copy(left)?, self.copy(right)?);
        self.binary(symbol, left, right)
    }

    fn compare_rows(&mut self, symbol: &str, pairs: Vec<(Expr, Expr)>) -> Result<Expr> {
        if pairs.len() == 1 || matches!(symbol, "=" | "<>") {
            let tests = pairs.into_iter().map(|(left, right)| self.operator(symbol, vec![left, right])).collect::<Result<_>>()?;
            return Ok(if symbol == "=" { Expr::and(tests) } else { Expr::or(tests) });
        }
        reject(&[(Comparison::from_symbol(symbol).is_none(), "this operator on rows")])?;
        self.evaluate_once(pairs.into_iter().flat_map(<[Expr; 2]>::from).collect(), |binder, operands| {
            // The first pair that is not equal decides.
            let mut arms = Vec::new();
            for pair in operands.chunks(2) {
                arms.push(binder.test("<>", &pair[0], &pair[1])?.or_else(Expr::literal(true, Type::Bool)));
                arms.push(binder.test(symbol, &pair[0], &pair[1])?);
            }
            arms.push(Expr::literal(symbol.ends_with('='), Type::Bool));
            // This redundant bound lets an index on the first field be used.
            let bound = binder.test(&format!("{}=", &symbol[..1]), &operands[0], &operands[1])?;
            Ok(Expr::and(vec![bound, Expr::new(ExprKind::Case, arms, Type::Bool)]))
        })
    }

    fn null_test(&mut self, expr: &Ast, null: bool) -> Result<Expr> {
        let expr = self.expr(expr)?;
        Ok(match expr.ty {
            Type::Record => Expr::new(ExprKind::FieldsAreNull(null), vec![expr], Type::Bool),
            _ => negate_if(!null, expr.null_test()),
        })
    }

    fn truth_test(&mut self, expr: &Ast, if_null: bool) -> Result<Expr> {
        Ok(self.boolean(expr, "IS")?.or_else(Expr::literal(if_null, Type::Bool)))
    }

    fn not_distinct(&mut self, left: &Ast, right: &Ast) -> Result<Expr> {
        let pairs = match (self.expr(left)?, self.expr(right)?) {
            (left, right) if is_row_constructor(&left) && is_row_constructor(&right) => pair_fields(left.args, right.args)?,
            (null, value) | (value, null) if null.ty == Type::Unknown && null.as_literal().is_some_and(Datum::is_null) => {
                return Ok(value.null_test());
            }
            pair => vec![pair],
        };
        let tests = pairs.into_iter().map(|(left, right)| {
            self.evaluate_once(vec![left, right], |binder, pair| {
                let equal = binder.test("=", &pair[0], &pair[1])?;
                Ok(equal.or_else(Expr::and(pair.iter().cloned().map(Expr::null_test).collect())))
            })
        });
        tests.collect::<Result<_>>().map(Expr::and)
    }

    fn between(&mut self, value: &Ast, low: &Ast, high: &Ast) -> Result<Expr> {
        let (value, low, high) = (self.expr(value)?, self.expr(low)?, self.expr(high)?);
        Ok(Expr::and(vec![self.test(">=", &value, &low)?, self.binary("<=", value, high)?]))
    }

    fn like(&mut self, symbol: &str, value: &Ast, pattern: &Ast, escape: Option<&ast::ValueWithSpan>) -> Result<Expr> {
        let (value, pattern) = (self.expr(value)?, self.expr(pattern)?);
        let pattern = match escape.map(|escape| self.value(escape)).transpose()? {
            escape if symbol == "~" => self.call("similar_to_escape", [pattern].into_iter().chain(escape).collect())?,
            Some(escape) => self.call("like_escape", vec![pattern, escape])?,
            None => pattern,
        };
        self.operator(symbol, vec![value, pattern])
    }

    /// As in PostgreSQL, the items that read no column become one array if they have a common type with the value.
    fn in_list(&mut self, value: &Ast, list: &[Ast]) -> Result<Expr> {
        let value = self.expr(value)?;
        let (constants, mut others): (Vec<_>, Vec<_>) = self.exprs(list)?.into_iter().partition(|item| item.columns().is_empty());
        let mut tests = Vec::new();
        match common_type("IN", &[vec![value.ty], types_of(&constants)].concat()) {
            Ok(ty) if constants.len() > 1 && ty != Type::Record && ty.element().is_none() => {
                let elements = constants.into_iter().map(|item| self.coerce(item, ty)).collect::<Result<_>>()?;
                let value = self.copy(&value)?;
                tests.push(self.any_element(value, "=", array(elements, ty)?, false)?);
            }
            _ => others.extend(constants),
        }
        for item in others {
            tests.push(self.test("=", &value, &item)?);
        }
        Ok(Expr::or(tests))
    }

    /// Whether the operator, or with `negated` its negation, holds for any row or element of `right`.
    fn any(&mut self, left: &Ast, symbol: &str, right: &Ast, negated: bool) -> Result<Expr> {
        if let Ast::Subquery(query) = unparenthesized(right) {
            return self.any_row(left, symbol, query, negated);
        }
        let (left, right) = (self.expr(left)?, self.expr(right)?);
        self.any_element(left, symbol, right, negated)
    }

    fn any_element(&mut self, left: Expr, symbol: &str, mut array: Expr, negated: bool) -> Result<Expr> {
        let element = if array.ty == Type::Unknown { Some(Type::Unknown) } else { array.ty.element() };
        let element = element.ok_or_else(|| Error::new(sqlstate::WRONG_OBJECT_TYPE, "op ANY/ALL (array) requires array on right side"))?;
        let types = resolve_operator(symbol, &[left.ty, element])?.args;
        if element == Type::Unknown || !cast_is_noop(element, types[1]) {
            array = self.coerce(array, types[1].array()?)?;
        }
        let test = negate_if(negated, self.operator(symbol, vec![Expr::column(0, types[0]), Expr::column(1, types[1])])?);
        let kind =
            if let ExprKind::Compare(comparison) = test.kind { ExprKind::CompareAny(comparison) } else { ExprKind::Any(Box::new(test)) };
        Ok(Expr::new(kind, vec![self.coerce_operand(left, types[0])?, array], Type::Bool))
    }

    fn any_row(&mut self, left: &Ast, symbol: &str, query: &ast::Query, negated: bool) -> Result<Expr> {
        let (left, mut selection) = (fields(self.expr(left)?), self.subquery_selection(query)?);
        let width = left.len();
        if width != selection.items.len() {
            return Err(Error::syntax(format!("subquery has too {} columns", if width < selection.items.len() { "many" } else { "few" })));
        }
        let (mut operands, mut pairs) = (Vec::new(), Vec::new());
        for (position, (operand, item)) in left.into_iter().zip(&mut selection.items).enumerate() {
            let value = self.resolve_unknown(item.expr.clone())?;
            let types = resolve_operator(symbol, &[operand.ty, value.ty])?.args;
            operands.push(self.coerce_operand(operand, types[0])?);
            item.expr = self.coerce_operand(value, types[1])?;
            pairs.push((Expr::column(position, types[0]), Expr::column(width + position, types[1])));
        }
        let test = negate_if(negated, self.compare_rows(symbol, pairs)?);
        let is_equality = test.conjuncts().iter().all(|test| test.kind == ExprKind::Compare(Comparison::Eq));
        let kind = if is_equality { SubqueryKind::In } else { SubqueryKind::Any(test) };
        Ok(Expr::subquery(kind, self.project(selection)?, operands, Type::Bool))
    }

    fn subquery_selection(&mut self, query: &ast::Query) -> Result<Selection> {
        reject(&[(self.catalog.is_none(), "a subquery in a default, constraint or index")])?;
        let selection = self.selection(query)?;
        self.forbid_recursion(&selection.plan, "a subquery")?;
        Ok(selection)
    }

    pub(super) fn subquery(&mut self, kind: SubqueryKind, query: &ast::Query) -> Result<Expr> {
        if let Some((_, _, known)) = self.level.subqueries.iter().find(|known| known.0 == kind && known.1 == *query) {
            return Ok(known.clone());
        }
        let selection = self.subquery_selection(query)?;
        let value = self.subquery_value(kind.clone(), selection)?;
        if self.level.clause == Clause::Output && !value.is_volatile() {
            self.level.subqueries.push((kind, query.clone(), value.clone()));
        }
        Ok(value)
    }

    /// One scalar subquery for each column of a query.
    pub(super) fn row_subquery(&mut self, query: &ast::Query) -> Result<Vec<Expr>> {
        let Selection { plan, items } = self.subquery_selection(query)?;
        reject(&[(plan.is_volatile(), "a volatile subquery with several result columns")])?;
        items
            .into_iter()
            .map(|item| self.subquery_value(SubqueryKind::Scalar, Selection { plan: plan.clone(), items: vec![item] }))
            .collect()
    }

    fn subquery_value(&mut self, kind: SubqueryKind, Selection { mut plan, mut items }: Selection) -> Result<Expr> {
        self.count_operator()?;
        if kind == SubqueryKind::Exists {
            items.clear();
        } else if items.len() != 1 {
            return Err(Error::syntax("subquery must return only one column"));
        }
        if kind != SubqueryKind::Array && !matches!(plan.node, Node::Limit(..)) {
            // The second row of a scalar subquery is read only to report it.
            plan = plan.then(Node::Limit(Some(Expr::literal(if kind == SubqueryKind::Exists { 1 } else { 2 }, Type::Int8)), None));
        }
        let query = self.project(Selection { plan, items })?;
        let ty = match kind {
            SubqueryKind::Scalar => query.columns[0].ty,
            SubqueryKind::Array => array(Vec::new(), query.columns[0].ty)?.ty,
            _ => Type::Bool,
        };
        Ok(Expr::subquery(kind, query, Vec::new(), ty))
    }
}
