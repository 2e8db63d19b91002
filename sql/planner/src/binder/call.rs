//! Binds calls of scalar, aggregate, window and set-returning functions.

use sql_types::{
    CastContext, Datum, Error, Function, FunctionKind, NO_TYPMOD, Result, Type, can_cast, function_kind, resolve_function, sqlstate,
};
use sqlparser::ast;

use super::coerce::types_of;
use super::query::check_width;
use super::scalar::{returns_set, row};
use super::scope::Clause;
use super::{Binder, reject};
use crate::{AggregateCall, Expr, ExprKind, FrameBound, FrameUnits, SortKey, SubqueryKind, WindowCall, identifier, qualified_name};

/// The name of a built-in function, without its schema.
pub(super) fn function_name(name: &ast::ObjectName) -> Result<String> {
    match qualified_name(name)? {
        (Some(schema), _) if schema != "pg_catalog" && schema != "information_schema" => {
            Err(Error::new(sqlstate::UNDEFINED_FUNCTION, format!("function {name} does not exist")))
        }
        (_, name) => Ok(name),
    }
}

fn window_error(message: impl Into<String>) -> Error {
    Error::new(sqlstate::WINDOWING_ERROR, message.into())
}

impl Binder<'_> {
    pub(super) fn function(&mut self, function: &ast::Function) -> Result<Expr> {
        let ast::Function { name, uses_odbc_syntax, parameters, args, filter, null_treatment, over, within_group } = function;
        reject(&[
            (*uses_odbc_syntax, "ODBC call syntax"),
            (!matches!(parameters, ast::FunctionArguments::None), "a second argument list"),
            (null_treatment.is_some(), "IGNORE NULLS or RESPECT NULLS"),
            (!within_group.is_empty(), "WITHIN GROUP"),
        ])?;
        let name = function_name(name)?;
        let (args, distinct, order) = match args {
            ast::FunctionArguments::None => (&[][..], false, &[][..]),
            ast::FunctionArguments::Subquery(query) => return self.subquery(SubqueryKind::Array, query),
            ast::FunctionArguments::List(ast::FunctionArgumentList { duplicate_treatment, args, clauses }) => {
                let order = match &clauses[..] {
                    [] => &[][..],
                    [ast::FunctionArgumentClause::OrderBy(order)] => order,
                    [.., clause] => return Err(Error::unsupported(format_args!("{clause} in a function call"))),
                };
                (&args[..], *duplicate_treatment == Some(ast::DuplicateTreatment::Distinct), order)
            }
        };
        let star = matches!(args, [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Wildcard)]);
        let modified = star || distinct || !order.is_empty() || filter.is_some() || over.is_some();
        let wrong_kind = |problem: &str| Err(Error::new(sqlstate::WRONG_OBJECT_TYPE, format!("function {name} {problem}")));
        match function_kind(&name) {
            Some(FunctionKind::Window) if over.is_none() => return wrong_kind("requires an OVER clause"),
            Some(FunctionKind::Aggregate) if args.is_empty() && name == "count" => return wrong_kind("must be called as count(*)"),
            Some(FunctionKind::Aggregate | FunctionKind::Window) => {}
            Some(_) if modified => return wrong_kind("is not an aggregate or window function"),
            _ if modified => {}
            _ => return self.arguments(args, name == "row").and_then(|args| self.call(&name, args)),
        }
        let clause = if over.is_some() { Clause::Grouped("window function arguments") } else { Clause::Plain("aggregate arguments") };
        let call = self.in_clause(clause, |binder| {
            let args = binder.arguments(if star { &[] } else { args }, false)?;
            let function = resolve_function(&name, &types_of(&args))?;
            let args = binder.apply(function.clone(), args)?.args;
            let filter = filter.as_ref().map(|filter| binder.boolean(filter, "FILTER")).transpose()?;
            Ok::<_, Error>(AggregateCall { function, args, distinct, order: binder.sort_keys(order)?, filter })
        })?;
        match over {
            Some(window) => self.window(call, window),
            None => self.aggregate(call),
        }
    }

    /// With `expand`, `relation.*` stands for the relation's columns instead of its whole row.
    pub(super) fn arguments(&mut self, args: &[ast::FunctionArg], expand: bool) -> Result<Vec<Expr>> {
        let mut bound = Vec::new();
        for arg in args {
            let ast::FunctionArg::Unnamed(arg) = arg else { return Err(Error::unsupported("a named function argument")) };
            match arg {
                ast::FunctionArgExpr::Expr(expr) => bound.push(self.expr(expr)?),
                ast::FunctionArgExpr::QualifiedWildcard(name) if expand => {
                    bound.extend(self.wildcard(Some(name))?.into_iter().map(|item| item.expr));
                    check_width(bound.len())?;
                }
                ast::FunctionArgExpr::QualifiedWildcard(name) => {
                    let (schema, name) = qualified_name(name)?;
                    bound.push(self.whole_row(schema.as_deref(), &name)?);
                }
                _ => return Err(Error::syntax("syntax error at or near \"*\"")),
            }
        }
        Ok(bound)
    }

    /// Calls a scalar or set-returning function.
    pub(super) fn call(&mut self, name: &str, mut args: Vec<Expr>) -> Result<Expr> {
        match (name, args.len()) {
            ("row", _) => Ok(row(args)),
            ("grouping", _) => Err(Error::unsupported("GROUPING")),
            ("coalesce", 1..) => {
                reject(&[(args.iter().any(returns_set), "a set-returning function in COALESCE")])?;
                self.unify("COALESCE", args).map(|(args, ty)| Expr::new(ExprKind::Coalesce, args, ty))
            }
            ("nullif", 2) => self.evaluate_once(args, |binder, args| {
                let ty = sql_types::resolve_operator("=", &types_of(args))?.args[0];
                let arms = vec![binder.test("=", &args[0], &args[1])?, Expr::literal(Datum::Null, ty), binder.coerce(args[0].clone(), ty)?];
                Ok(Expr::new(ExprKind::Case, arms, ty))
            }),
            (_, count) => match resolve_function(name, &types_of(&args)) {
                Ok(function) => {
                    self.check_allowed(function.kind)?;
                    self.apply(function, args)
                }
                // A type name used as a function is a cast.
                Err(error) => match Type::parse(name) {
                    Ok((ty, _)) if count == 1 && ty.name() == name => self.explicit_cast(args.remove(0), (ty, NO_TYPMOD)),
                    _ => Err(error),
                },
            },
        }
    }

    /// Casts the arguments to the types that the function takes.
    pub(super) fn apply(&mut self, function: Function, args: Vec<Expr>) -> Result<Expr> {
        let args = args.into_iter().zip(&function.args).map(|(arg, ty)| self.coerce(arg, *ty)).collect::<Result<_>>()?;
        let ty = function.ret;
        Ok(Expr::new(ExprKind::Call(function), args, ty))
    }

    fn check_allowed(&self, kind: FunctionKind) -> Result<()> {
        let (Clause::Grouped(clause) | Clause::Sets(clause) | Clause::Plain(clause)) = self.level.clause else { return Ok(()) };
        let (code, kind) = match (kind, self.level.clause) {
            (FunctionKind::Scalar, _) | (FunctionKind::Aggregate, Clause::Grouped(_)) | (FunctionKind::Set, Clause::Sets(_)) => {
                return Ok(());
            }
            (FunctionKind::Aggregate, _) => (sqlstate::GROUPING_ERROR, "aggregate"),
            (FunctionKind::Window, _) => (sqlstate::WINDOWING_ERROR, "window"),
            (FunctionKind::Set, _) => (sqlstate::FEATURE_NOT_SUPPORTED, "set-returning"),
        };
        Err(Error::new(code, format!("{kind} functions are not allowed in {clause}")))
    }

    /// Adds an aggregate to the current query and returns its result column.
    fn aggregate(&mut self, call: AggregateCall) -> Result<Expr> {
        let operands = call.args.iter().chain(&call.filter).chain(call.order.iter().map(|key| &key.expr));
        let columns: Vec<_> = operands.flat_map(Expr::columns).collect();
        let is_outer = !columns.is_empty() && !columns.iter().any(|id| self.level.provides(*id));
        reject(&[(is_outer, "an aggregate over only the columns of an enclosing query")])?;
        self.check_allowed(FunctionKind::Aggregate)?;
        if call.distinct {
            for arg in &call.args {
                self.comparable(arg.clone(), "equality")?;
            }
            let is_cast_of = |arg: &Expr, key: &Expr| matches!(arg.kind, ExprKind::Cast { explicit: false, .. }) && arg.args[0] == *key;
            if !call.order.iter().all(|key| call.args.iter().any(|arg| *arg == key.expr || is_cast_of(arg, &key.expr))) {
                let message = "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list";
                return Err(Error::new(sqlstate::INVALID_COLUMN_REFERENCE, message));
            }
        }
        let ty = call.function.ret;
        if let Some((id, _)) = self.level.aggregates.iter().find(|(_, other)| *other == call && !call.args.iter().any(Expr::is_volatile)) {
            return Ok(Expr::column(*id, ty));
        }
        let id = self.new_column();
        self.level.aggregates.push((id, call));
        Ok(Expr::column(id, ty))
    }

    fn sort_keys(&mut self, order: &[ast::OrderByExpr]) -> Result<Vec<SortKey>> {
        order.iter().map(|item| self.expr(&item.expr).and_then(|expr| self.sort_key(expr, item))).collect()
    }

    /// Combines the bound expression of an `ORDER BY` item with its options.
    pub(super) fn sort_key(&mut self, expr: Expr, item: &ast::OrderByExpr) -> Result<SortKey> {
        let ast::OrderByExpr { expr: _, options: ast::OrderByOptions { asc, nulls_first }, with_fill } = item;
        reject(&[(with_fill.is_some(), "WITH FILL")])?;
        let descending = *asc == Some(false);
        Ok(SortKey { expr: self.comparable(expr, "ordering")?, descending, nulls_first: nulls_first.unwrap_or(descending) })
    }

    pub(super) fn define_windows(&mut self, definitions: &[ast::NamedWindowDefinition]) -> Result<()> {
        for ast::NamedWindowDefinition(name, definition) in definitions {
            self.count_operator()?;
            if self.named_window(name).is_ok() {
                return Err(window_error(format!("window \"{}\" is already defined", identifier(name))));
            }
            let spec = match definition {
                ast::NamedWindowExpr::NamedWindow(other) => self.named_window(other)?,
                ast::NamedWindowExpr::WindowSpec(spec) => self.inherit_window(spec)?,
            };
            self.level.named_windows.push((identifier(name), spec));
        }
        Ok(())
    }

    fn named_window(&self, name: &ast::Ident) -> Result<ast::WindowSpec> {
        let name = identifier(name);
        let found = self.level.named_windows.iter().find(|(defined, _)| *defined == name).map(|(_, spec)| spec.clone());
        found.ok_or_else(|| Error::new(sqlstate::UNDEFINED_OBJECT, format!("window \"{name}\" does not exist")))
    }

    /// Merges a window with the named window that it extends.
    fn inherit_window(&self, spec: &ast::WindowSpec) -> Result<ast::WindowSpec> {
        let Some(name) = &spec.window_name else { return Ok(spec.clone()) };
        let mut base = self.named_window(name)?;
        if !spec.partition_by.is_empty() || (!spec.order_by.is_empty() && !base.order_by.is_empty()) || base.window_frame.is_some() {
            return Err(window_error(format!("cannot override the PARTITION BY, ORDER BY or frame of window \"{}\"", identifier(name))));
        }
        base.order_by.extend_from_slice(&spec.order_by);
        base.window_frame.clone_from(&spec.window_frame);
        Ok(base)
    }

    /// Adds a window function to the current query and returns its result column.
    fn window(&mut self, call: AggregateCall, window: &ast::WindowType) -> Result<Expr> {
        self.check_allowed(FunctionKind::Window)?;
        self.count_operator()?;
        reject(&[
            (call.distinct, "DISTINCT in a window function"),
            (!call.order.is_empty(), "ORDER BY in the arguments of a window function"),
            (
                call.filter.is_some() && call.function.kind != FunctionKind::Aggregate,
                "FILTER on a window function that is not an aggregate",
            ),
        ])?;
        let ast::WindowSpec { window_name: _, partition_by, order_by, window_frame } = match window {
            ast::WindowType::NamedWindow(name) => self.named_window(name)?,
            ast::WindowType::WindowSpec(spec) => self.inherit_window(spec)?,
        };
        let clause = Clause::Grouped("window definitions");
        let partition = partition_by.iter().map(|key| self.expr_in(clause, key).and_then(|key| self.comparable(key, "equality")));
        let partition = partition.collect::<Result<_>>()?;
        let order = self.in_clause(clause, |binder| binder.sort_keys(&order_by))?;
        let (units, bounds) = self.frame(window_frame.unwrap_or_default(), &order)?;
        let (ty, window) = (call.function.ret, WindowCall { call, partition, order, units, bounds });
        if let Some((id, _)) = self.level.windows.iter().find(|(_, other)| *other == window) {
            return Ok(Expr::column(*id, ty));
        }
        let id = self.new_column();
        // Adjacent windows share one sort.
        let position = self.level.windows.iter().position(|(_, other)| other.sorts_like(&window));
        self.level.windows.insert(position.unwrap_or(self.level.windows.len()), (id, window));
        Ok(Expr::column(id, ty))
    }

    fn frame(&mut self, frame: ast::WindowFrame, order: &[SortKey]) -> Result<(FrameUnits, [FrameBound; 2])> {
        use FrameBound::{CurrentRow, Following, Preceding};
        let ast::WindowFrame { units, start_bound, end_bound } = frame;
        if units == FrameUnits::Groups && order.is_empty() {
            return Err(window_error("GROUPS mode requires an ORDER BY clause"));
        }
        let mut offset = |offset: Option<Box<ast::Expr>>| offset.map(|offset| self.frame_offset(&offset, units, order)).transpose();
        let mut bound = |bound| match bound {
            Some(ast::WindowFrameBound::Preceding(distance)) => offset(distance).map(Preceding),
            Some(ast::WindowFrameBound::Following(distance)) => offset(distance).map(Following),
            Some(ast::WindowFrameBound::CurrentRow) | None => Ok(CurrentRow),
        };
        match [bound(Some(start_bound))?, bound(end_bound)?] {
            [Following(None), _] | [_, Preceding(None)] | [CurrentRow | Following(_), Preceding(_)] | [Following(_), CurrentRow] => {
                Err(window_error("a window frame cannot start after its end"))
            }
            bounds => Ok((units, bounds)),
        }
    }

    fn frame_offset(&mut self, offset: &ast::Expr, units: FrameUnits, order: &[SortKey]) -> Result<Expr> {
        let offset = self.row_independent(offset, "a window frame")?;
        if units != FrameUnits::Range {
            return self.require(offset, Type::Int8, "a window frame");
        }
        let [key] = order else { return Err(window_error("RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column")) };
        let ty = match key.expr.ty {
            Type::Int2 | Type::Int4 | Type::Int8 => Type::Int8,
            Type::Date | Type::Timestamp | Type::TimestampTz => Type::Interval,
            ty => return Err(Error::unsupported(format_args!("RANGE with an offset over type {ty}"))),
        };
        if !can_cast(offset.ty, ty, CastContext::Implicit) {
            return Err(Error::unsupported(format_args!("RANGE with an offset of type {} over type {}", offset.ty, key.expr.ty)));
        }
        self.coerce(offset, ty)
    }

    /// Binds a value that may not read the columns of the current query.
    pub(super) fn row_independent(&mut self, expr: &ast::Expr, clause: &'static str) -> Result<Expr> {
        let expr = self.expr_in(Clause::Plain(clause), expr)?;
        if expr.columns().into_iter().any(|id| self.level.provides(id)) {
            return Err(Error::new(sqlstate::INVALID_COLUMN_REFERENCE, format!("argument of {clause} must not contain variables")));
        }
        Ok(expr)
    }
}
