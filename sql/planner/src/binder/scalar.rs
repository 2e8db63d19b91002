//! Binds scalar expressions.

use sql_types::{Datum, Error, Result, Type, number_literal, sqlstate};
use sqlparser::ast::{self, Expr as Ast};

use super::query::check_width;
use super::scope::Clause;
use super::{Binder, bind_type, reject};
use crate::{Expr, ExprKind, SubqueryKind, identifier, qualified_name};

/// The protocol counts parameters in 16 bits.
const MAX_PARAMETERS: usize = u16::MAX as usize;

pub(super) fn unparenthesized(mut expr: &Ast) -> &Ast {
    while let Ast::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

pub(super) fn is_keyword(expr: &Ast, keyword: &str) -> bool {
    matches!(expr, Ast::Identifier(ident) if ident.quote_style.is_none() && ident.value.eq_ignore_ascii_case(keyword))
}

pub(super) fn negate_if(negated: bool, expr: Expr) -> Expr {
    if negated { !expr } else { expr }
}

pub(super) fn returns_set(expr: &Expr) -> bool {
    expr.descendants().any(|expr| expr.as_set_function().is_some())
}

/// The text of a numeric literal. Minus signs are part of it, so that -2147483648 is an `integer`.
pub(super) fn signed_number(expr: &Ast) -> Option<String> {
    match unparenthesized(expr) {
        Ast::Value(ast::ValueWithSpan { value: ast::Value::Number(text, false), span: _ }) => Some(text.clone()),
        Ast::UnaryOp { op: ast::UnaryOperator::Minus, expr } => {
            signed_number(expr).map(|text| text.strip_prefix('-').map_or_else(|| format!("-{text}"), str::to_owned))
        }
        _ => None,
    }
}

fn trim_function(side: Option<&ast::TrimWhereField>) -> &'static str {
    match side {
        Some(ast::TrimWhereField::Leading) => "ltrim",
        Some(ast::TrimWhereField::Trailing) => "rtrim",
        Some(ast::TrimWhereField::Both) | None => "btrim",
    }
}

/// The name of a result column that has no alias.
pub(super) fn column_name(expr: &Ast, bound: &Expr) -> String {
    inherited_name(expr, bound).unwrap_or_else(|| match unparenthesized(expr) {
        Ast::Cast { .. } | Ast::TypedString(_) | Ast::Interval(_) => bound.ty.name().trim_start_matches('_').to_owned(),
        Ast::Collate { expr, .. } | Ast::CompoundFieldAccess { root: expr, .. } => column_name(expr, bound),
        Ast::Case { .. } => "case".to_owned(),
        _ => "?column?".to_owned(),
    })
}

/// A name that comes from a column or function, and so survives casts.
fn inherited_name(expr: &Ast, bound: &Expr) -> Option<String> {
    let name = match expr {
        Ast::Identifier(name) => return Some(identifier(name)),
        Ast::CompoundIdentifier(parts) => return parts.last().map(identifier),
        Ast::Function(function) => return function.name.0.last()?.as_ident().map(identifier),
        Ast::Nested(expr) | Ast::Cast { expr, .. } | Ast::Collate { expr, .. } | Ast::CompoundFieldAccess { root: expr, .. } => {
            return inherited_name(expr, bound);
        }
        Ast::Case { else_result, .. } => return inherited_name(else_result.as_ref()?, bound),
        Ast::Subquery(_) => bound.descendants().find_map(|expr| match &expr.kind {
            ExprKind::Subquery(subquery) => subquery.query.columns.first().map(|column| column.name.as_str()),
            _ => None,
        })?,
        Ast::Exists { .. } => "exists",
        Ast::Array(_) => "array",
        Ast::Tuple(_) => "row",
        Ast::Extract { .. } => "extract",
        Ast::Substring { .. } => "substring",
        Ast::Position { .. } => "position",
        Ast::Overlay { .. } => "overlay",
        Ast::AtTimeZone { .. } => "timezone",
        Ast::Trim { trim_where, .. } => trim_function(trim_where.as_ref()),
        _ => return None,
    };
    Some(name.to_owned())
}

impl Binder<'_> {
    pub(super) fn expr(&mut self, expr: &Ast) -> Result<Expr> {
        self.nested(|binder| binder.primary(expr))
    }

    pub(super) fn exprs<'e>(&mut self, exprs: impl IntoIterator<Item = &'e Ast>) -> Result<Vec<Expr>> {
        exprs.into_iter().map(|expr| self.expr(expr)).collect()
    }

    pub(super) fn expr_in(&mut self, clause: Clause, expr: &Ast) -> Result<Expr> {
        self.in_clause(clause, |binder| binder.expr(expr))
    }

    pub(super) fn boolean(&mut self, expr: &Ast, construct: &str) -> Result<Expr> {
        let expr = self.expr(expr)?;
        self.require(expr, Type::Bool, construct)
    }

    /// Binds an optional clause that filters input rows.
    pub(super) fn condition(&mut self, expr: Option<&Ast>, clause: &'static str) -> Result<Option<Expr>> {
        self.in_clause(Clause::Plain(clause), |binder| expr.map(|expr| binder.boolean(expr, clause)).transpose())
    }

    fn primary(&mut self, expr: &Ast) -> Result<Expr> {
        if let Some(number) = signed_number(expr) {
            return number_literal(&number).map(|(ty, value)| Expr::literal(value, ty));
        }
        match expr {
            Ast::Identifier(_) if is_keyword(expr, "default") => Err(Error::syntax("DEFAULT is not allowed in this context")),
            Ast::Identifier(name) if is_keyword(expr, "current_schema") || is_keyword(expr, "current_role") => {
                self.call(&identifier(name), Vec::new())
            }
            Ast::Identifier(name) => self.column(std::slice::from_ref(name)),
            Ast::CompoundIdentifier(parts) => self.column(parts),
            Ast::QualifiedWildcard(name, _) => qualified_name(name).and_then(|(schema, name)| self.whole_row(schema.as_deref(), &name)),
            Ast::Value(value) => self.value(value),
            Ast::Nested(inner) => self.expr(inner),
            Ast::Cast { kind: ast::CastKind::Cast | ast::CastKind::DoubleColon, expr, data_type, array: false, format: None } => {
                self.cast(expr, bind_type(data_type)?)
            }
            Ast::TypedString(ast::TypedString { data_type, value, uses_odbc_syntax: false }) => {
                let (value, (ty, typmod)) = (self.value(value)?, bind_type(data_type)?);
                // Unlike a cast, `char 'abc'` implies no length.
                let unlimited = matches!(data_type, ast::DataType::Char(None) | ast::DataType::Character(None));
                self.explicit_cast(value, (ty, if unlimited { sql_types::NO_TYPMOD } else { typmod }))
            }
            Ast::Interval(interval) => self.interval(interval),
            Ast::Collate { expr, collation } => self.collate(expr, collation),
            Ast::Function(function) => self.function(function),
            Ast::Case { case_token: _, end_token: _, operand, conditions, else_result } => {
                self.case(operand.as_deref(), conditions, else_result.as_deref())
            }
            Ast::Array(ast::Array { elem, named: _ }) if elem.is_empty() => {
                Err(Error::new(sqlstate::INDETERMINATE_DATATYPE, "cannot determine type of empty array"))
            }
            Ast::Array(ast::Array { elem, named: _ }) => {
                let (elements, ty) = self.exprs(elem).and_then(|elements| self.unify("ARRAY", elements))?;
                array(elements, ty)
            }
            Ast::Tuple(fields) => self.tuple(fields),
            Ast::CompoundFieldAccess { root, access_chain } => self.subscripts(root, access_chain),
            Ast::Subquery(query) => self.subquery(SubqueryKind::Scalar, query),
            Ast::Exists { subquery, negated } => Ok(negate_if(*negated, self.subquery(SubqueryKind::Exists, subquery)?)),
            _ => match self.keyword_function(expr)? {
                Some((name, args)) => self.call(name, args),
                None => self.operation(expr),
            },
        }
    }

    /// The name and arguments of a function that has its own syntax.
    fn keyword_function(&mut self, expr: &Ast) -> Result<Option<(&'static str, Vec<Expr>)>> {
        Ok(Some(match expr {
            Ast::AtTimeZone { timestamp, time_zone } => ("timezone", self.exprs([&**time_zone, timestamp])?),
            Ast::Position { expr, r#in } => ("position", self.exprs([&**r#in, expr])?),
            Ast::Extract { field, syntax: ast::ExtractSyntax::From, expr } => {
                let field = field.to_string().trim_matches(['\'', '"']).to_lowercase();
                ("extract", vec![Expr::literal(field, Type::Text), self.expr(expr)?])
            }
            Ast::Substring { expr, substring_from, substring_for, special: _, shorthand: _ } => {
                let mut args = self.exprs([&**expr].into_iter().chain(substring_from.as_deref()).chain(substring_for.as_deref()))?;
                if substring_from.is_none() && substring_for.is_some() {
                    args.insert(1, Expr::literal(1, Type::Int4));
                }
                ("substring", args)
            }
            Ast::Trim { trim_where, trim_what, expr, trim_characters } => {
                let args = [&**expr].into_iter().chain(trim_what.as_deref()).chain(trim_characters.iter().flatten());
                (trim_function(trim_where.as_ref()), self.exprs(args)?)
            }
            Ast::Overlay { expr, overlay_what, overlay_from, overlay_for } => {
                ("overlay", self.exprs([&**expr, overlay_what, overlay_from].into_iter().chain(overlay_for.as_deref()))?)
            }
            _ => return Ok(None),
        }))
    }

    pub(super) fn value(&mut self, ast::ValueWithSpan { value, span }: &ast::ValueWithSpan) -> Result<Expr> {
        use ast::Value;
        match value {
            Value::SingleQuotedString(text)
            | Value::EscapedStringLiteral(text)
            | Value::UnicodeStringLiteral(text)
            | Value::DollarQuotedString(ast::DollarQuotedString { value: text, tag: _ }) => {
                Ok(Expr { location: span.start, ..Expr::literal(sql_types::utf8(text.as_bytes())?, Type::Unknown) })
            }
            Value::NationalStringLiteral(text) => self.coerce(Expr::literal(text.as_str(), Type::Unknown), Type::Bpchar),
            Value::Boolean(value) => Ok(Expr::literal(*value, Type::Bool)),
            Value::Null => Ok(Expr::literal(Datum::Null, Type::Unknown)),
            Value::Placeholder(name) => self.parameter(name),
            Value::HexStringLiteral(_) | Value::SingleQuotedByteStringLiteral(_) => Err(Error::unsupported("a bit string")),
            _ => Err(Error::syntax(format!("syntax error at or near \"{value}\""))),
        }
    }

    fn tuple(&mut self, list: &[Ast]) -> Result<Expr> {
        let mut fields = Vec::new();
        for field in list {
            match unparenthesized(field) {
                Ast::QualifiedWildcard(name, _) => fields.extend(self.wildcard(Some(name))?.into_iter().map(|item| item.expr)),
                _ => fields.push(self.expr(field)?),
            }
            check_width(fields.len())?;
        }
        Ok(row(fields))
    }

    fn parameter(&mut self, name: &str) -> Result<Expr> {
        let number = name.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok());
        let number = number.ok_or_else(|| Error::syntax(format!("syntax error at or near \"{name}\"")))?;
        if !(1..=MAX_PARAMETERS).contains(&number) || self.catalog.is_none() || self.view.is_some() {
            return Err(Error::new(sqlstate::UNDEFINED_PARAMETER, format!("there is no parameter {name}")));
        }
        self.parameters.resize(number.max(self.parameters.len()), Type::Unknown);
        Ok(Expr::new(ExprKind::Parameter(number - 1), Vec::new(), self.parameters[number - 1]))
    }

    fn cast(&mut self, expr: &Ast, (ty, typmod): (Type, i32)) -> Result<Expr> {
        let value = match (unparenthesized(expr), ty) {
            (Ast::Array(ast::Array { elem, named: _ }), Type::Array(element)) => {
                reject(&[(elem.iter().any(|item| matches!(item, Ast::Array(_))), "a multidimensional array")])?;
                array(elem.iter().map(|item| self.cast(item, (*element, typmod))).collect::<Result<_>>()?, *element)?
            }
            _ => self.expr(expr)?,
        };
        self.explicit_cast(value, (ty, typmod))
    }

    fn interval(&mut self, interval: &ast::Interval) -> Result<Expr> {
        use ast::DateTimeField::{Day, Hour, Minute, Month, Second, Year};
        let ast::Interval { value, leading_field, leading_precision, last_field, fractional_seconds_precision } = interval;
        let value = self.expr(value)?;
        let qualified = leading_precision.is_some() || last_field.is_some() || fractional_seconds_precision.is_some();
        let text = match (value.as_literal().and_then(Datum::as_str), leading_field) {
            (Some(text), None) if !qualified => text.to_owned(),
            (Some(text), Some(unit @ (Year | Month | Day | Hour | Minute | Second))) if !qualified && text.parse::<i64>().is_ok() => {
                format!("{text} {unit}")
            }
            _ => return Err(Error::unsupported("an interval literal with a field list or precision")),
        };
        self.coerce(Expr::literal(text, Type::Unknown), Type::Interval)
    }

    /// Accepts the collations that order by code point, as all text does here.
    fn collate(&mut self, expr: &Ast, collation: &ast::ObjectName) -> Result<Expr> {
        let (expr, (_, name)) = (self.expr(expr)?, qualified_name(collation)?);
        if !matches!(name.as_str(), "default" | "C" | "POSIX" | "ucs_basic") {
            return Err(Error::unsupported(format_args!("collation \"{name}\"")));
        }
        if expr.ty != Type::Unknown && !expr.ty.element().unwrap_or(expr.ty).is_string() {
            return Err(Error::new(sqlstate::DATATYPE_MISMATCH, format!("collations are not supported by type {}", expr.ty)));
        }
        Ok(expr)
    }

    fn case(&mut self, operand: Option<&Ast>, arms: &[ast::CaseWhen], otherwise: Option<&Ast>) -> Result<Expr> {
        let build = |binder: &mut Self, operand: &[Expr]| {
            let (mut tests, mut results) = (Vec::new(), Vec::new());
            for ast::CaseWhen { condition, result } in arms {
                let mut test = binder.expr(condition)?;
                if let [operand] = operand {
                    test = binder.copy(operand).and_then(|operand| binder.binary("=", operand, test))?;
                }
                tests.push(binder.require(test, Type::Bool, "CASE/WHEN")?);
                results.push(binder.expr(result)?);
            }
            // The ELSE result has priority in choosing the type.
            results.insert(0, otherwise.map_or(Ok(Expr::literal(Datum::Null, Type::Unknown)), |expr| binder.expr(expr))?);
            let (mut results, ty) = binder.unify("CASE", results)?;
            let otherwise = results.remove(0);
            let args: Vec<_> = tests.into_iter().zip(results).flat_map(<[Expr; 2]>::from).chain([otherwise]).collect();
            reject(&[(args.iter().any(returns_set), "a set-returning function in CASE")])?;
            Ok(Expr::new(ExprKind::Case, args, ty))
        };
        let operand = operand.map(|operand| self.expr(operand).and_then(|operand| self.resolve_unknown(operand))).transpose()?;
        self.evaluate_once(operand.into_iter().collect(), build)
    }

    /// Builds an expression that may use its operands several times, without repeating their side effects.
    pub(super) fn evaluate_once(
        &mut self,
        mut operands: Vec<Expr>,
        build: impl FnOnce(&mut Self, &[Expr]) -> Result<Expr>,
    ) -> Result<Expr> {
        let mut definitions = Vec::new();
        for operand in operands.iter_mut().filter(|operand| operand.is_volatile()) {
            let (id, ty) = (self.new_column(), operand.ty);
            definitions.push((id, std::mem::replace(operand, Expr::column(id, ty))));
        }
        let mut body = build(self, &operands)?;
        if definitions.is_empty() {
            return Ok(body);
        }
        let columns: std::collections::BTreeMap<_, _> = body.typed_columns().collect();
        body.reposition(&columns.keys().copied().collect::<Vec<_>>());
        let (args, ty) = (columns.into_iter().map(|(id, ty)| Expr::column(id, ty)).collect(), body.ty);
        let mut expr = Expr::new(ExprKind::Let(Box::new(body)), args, ty);
        expr.inline(&definitions);
        Ok(expr)
    }

    fn subscripts(&mut self, root: &Ast, chain: &[ast::AccessExpr]) -> Result<Expr> {
        let value = self.expr(root)?;
        reject(&[(chain.len() > 1 && value.ty.element().is_some(), "a multidimensional array subscript")])?;
        self.subscript_chain(value, chain)
    }

    fn subscript_chain(&mut self, value: Expr, chain: &[ast::AccessExpr]) -> Result<Expr> {
        let Some((access, rest)) = chain.split_first() else { return Ok(value) };
        let ast::AccessExpr::Subscript(subscript) = access else {
            return Err(Error::unsupported("selecting a field of a composite value"));
        };
        if value.ty != Type::Jsonb && value.ty.element().is_none() {
            return Err(Error::new(sqlstate::DATATYPE_MISMATCH, format!("cannot subscript type {}", value.ty)));
        }
        let mut position = |index: Option<&Ast>, default: i32| match index {
            Some(index) => self.expr(index).and_then(|index| self.require(index, Type::Int4, "an array subscript")),
            None => Ok(Expr::literal(default, Type::Int4)),
        };
        let (name, args) = match subscript {
            ast::Subscript::Index { index } if value.ty == Type::Jsonb => ("array_subscript", vec![value, self.expr(index)?]),
            ast::Subscript::Index { index } => ("array_subscript", vec![value, position(Some(index), 0)?]),
            ast::Subscript::Slice { lower_bound, upper_bound, stride } => {
                reject(&[(stride.is_some(), "a slice with a stride")])?;
                ("array_slice", vec![value, position(lower_bound.as_ref(), 0)?, position(upper_bound.as_ref(), i32::MAX)?])
            }
        };
        let value = self.call(name, args)?;
        self.nested(|binder| binder.subscript_chain(value, rest))
    }
}

/// An array of values that already have the element type.
pub(super) fn array(elements: Vec<Expr>, element: Type) -> Result<Expr> {
    reject(&[(matches!(element, Type::Array(_)), "a multidimensional array")])?;
    Ok(match elements.iter().map(|element| element.as_literal().cloned()).collect::<Option<Vec<_>>>() {
        Some(values) => Expr::literal(values, element.array()?),
        None => Expr::new(ExprKind::Array, elements, element.array()?),
    })
}

pub(super) fn row(fields: Vec<Expr>) -> Expr {
    Expr::new(ExprKind::Row(Vec::new()), fields, Type::Record)
}

/// The fields of a row constructor, or else the value alone.
pub(super) fn fields(expr: Expr) -> Vec<Expr> {
    if is_row_constructor(&expr) { expr.args } else { vec![expr] }
}

/// Row constructors compare field by field with three-valued logic. Other records, such as whole rows, treat NULLs as equal.
pub(super) fn is_row_constructor(expr: &Expr) -> bool {
    matches!(&expr.kind, ExprKind::Row(names) if names.is_empty())
}
