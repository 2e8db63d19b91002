//! Binds calls of scalar, aggregate, window and set-returning functions.

use sql_syntax::ast::{self, Node as Ast, SortByDir, SortByNulls};
use sql_types::{
    Error, Function, FunctionKind, NO_TYPMOD, Result, Type, function_kind, resolve_function,
    sqlstate,
};

use super::Binder;
use super::coerce::types_of;
use super::collation::{uncollated, unmarked};
use super::routines::Call;
use super::scope::Clause;
use crate::objects::RoutineKind;
use crate::{AggregateCall, ColumnId, Expr, ExprKind, SortKey};

/// The built-in functions whose parameters have names.
const PARAMETER_NAMES: &[(&str, &str)] = &[
    ("make_interval", "years months weeks days hours mins secs"),
    ("make_date", "year month day"),
    ("make_time", "hour min sec"),
    ("make_timestamp", "year month mday hour min sec"),
    ("make_timestamptz", "year month mday hour min sec timezone"),
    ("jsonb_set", "jsonb_in path replacement create_if_missing"),
    (
        "jsonb_set_lax",
        "jsonb_in path replacement create_if_missing null_value_treatment",
    ),
    ("parse_ident", "str strict"),
    ("jsonb_insert", "jsonb_in path replacement insert_after"),
];
const JSONPATH_PARAMETERS: (&str, &str) = ("", "target path vars silent");

/// The built-in functions whose result can have the domain of an argument or of its elements.
const RETURN_AN_INPUT: [&str; 6] = [
    "first_value",
    "lag",
    "last_value",
    "lead",
    "nth_value",
    "unnest",
];

impl Binder<'_> {
    /// The type that a value was declared with, if that is known. A bound expression has the base
    /// type of a domain.
    fn declared_type_of(&self, written: &Ast, value: &Expr) -> Option<Type> {
        let declared = match (written, &value.kind) {
            (Ast::TypeCast(cast), _) => super::bind_type(&cast.type_name, self.catalog).ok()?.0,
            (Ast::CoalesceExpr(list), _) => {
                let args = list.args.iter().zip(&value.args);
                let types = args.map(|(written, value)| self.declared_type_of(written, value));
                let types = types.collect::<Option<Vec<_>>>()?;
                let first = *types.first()?;
                let is_common = types.iter().all(|ty| *ty == first);
                if is_common { first } else { value.ty }
            }
            (_, ExprKind::Call(function)) if let Some(oid) = function.routine() => {
                let result = self.catalog.objects().get(oid)?.routine()?.result;
                Some(result).filter(|ty| !ty.is_polymorphic())?
            }
            (Ast::FuncCall(call), _) if RETURN_AN_INPUT.contains(&call.funcname.name()) => {
                return None;
            }
            (Ast::AExpr(operation), _) if operation.kind != ast::AExprKind::Op => return None,
            (Ast::Const(..) | Ast::AExpr(_) | Ast::FuncCall(_), _) => value.ty,
            _ => {
                let (table, number) = self.columns.get(value.as_column()?)?.origin?;
                let table = self.catalog.relation_by_oid(table)?;
                table.columns.get(usize::try_from(number - 1).ok()?)?.ty
            }
        };
        Some(if declared.base() == value.ty {
            declared
        } else {
            value.ty
        })
    }

    /// The result of `pg_typeof`, which fails if the value may have a domain that is not known.
    fn type_of(&self, written: &Ast, value: &Expr) -> Result<Type> {
        if let Some(ty) = self.declared_type_of(written, value) {
            return Ok(ty);
        }
        let mut domains = self.catalog.objects().all().filter_map(|own| own.domain());
        if domains.any(|domain| domain.columns[0].ty.base() == value.ty) {
            let feature = "pg_typeof of an expression that may have a domain";
            return Err(Error::unsupported(feature));
        }
        Ok(value.ty)
    }

    pub(super) fn function(&mut self, function: &ast::FuncCall) -> Result<Expr> {
        if function.agg_within_group {
            return self.ordered_set(function);
        }
        let ast::FuncCall {
            funcname,
            args,
            agg_order: order,
            agg_filter: filter,
            over,
            agg_star: star,
            agg_distinct,
            ..
        } = function;
        let name = funcname.name();
        let modified = *star
            || *agg_distinct
            || !order.is_empty()
            || filter.given().is_some()
            || over.is_some();
        let wrong_kind = |problem: &str| {
            Err(Error::new(
                sqlstate::WRONG_OBJECT_TYPE,
                format!("function {name} {problem}"),
            ))
        };
        if !modified && let Some(range) = self.range_constructor(function)? {
            return Ok(range);
        }
        let objects = self.catalog.objects();
        let by_oid = name.parse().ok().and_then(|oid| objects.get(oid));
        let is_aggregate = objects
            .named(name)
            .chain(by_oid)
            .filter_map(|object| object.routine())
            .any(|routine| matches!(routine.kind, RoutineKind::Aggregate(_)));
        let clause = match (over, function_kind(name)) {
            (Some(_), _) => Clause::Grouped("window function arguments"),
            (_, kind) if is_aggregate || kind == Some(FunctionKind::Aggregate) => {
                Clause::Plain("aggregate arguments")
            }
            _ => self.level.clause,
        };
        let Call {
            function: mut resolved,
            args: mut bound,
            ..
        } = match (
            self.in_clause(clause, |binder| binder.resolve(function, false)),
            &args[..],
        ) {
            // A type name used as a function is a cast.
            (Err(_), [only]) if !modified && let Some(ty) = Type::from_name(name) => {
                return self
                    .expr(only)
                    .and_then(|value| self.explicit_cast(value, (ty, NO_TYPMOD)));
            }
            (resolved, _) => resolved?,
        };
        if let ("pg_typeof", [written], [value]) = (resolved.name, &args[..], &bound[..]) {
            resolved.args[0] = self.type_of(written, value)?;
        }
        if let ("pg_collation_for", [written], [value]) = (resolved.name, &args[..], &bound[..]) {
            return self.collation_for(written, value);
        }
        match resolved.kind {
            _ if resolved.is_ordered_set() => return wrong_kind("requires WITHIN GROUP"),
            FunctionKind::Window if over.is_none() => return wrong_kind("requires an OVER clause"),
            FunctionKind::Aggregate if args.is_empty() && !star => {
                return wrong_kind(&format!("must be called as {name}(*)"));
            }
            FunctionKind::Aggregate | FunctionKind::Window => {}
            _ if modified => return wrong_kind("is not an aggregate or window function"),
            kind => {
                self.check_allowed(kind)?;
                let ty = resolved.ret;
                return Ok(self.inline_scalar(Expr::new(ExprKind::Call(resolved), bound, ty)));
            }
        }
        let ty = resolved.ret;
        let mut info = self.info_of(&bound)?;
        info.has_row_version &= resolved.name != "count";
        let is_collated = self.collate_choice(&mut resolved, &mut bound)?;
        let call = self.in_clause(clause, |binder| {
            let filter = filter
                .given()
                .map(|filter| binder.boolean(filter, "FILTER"))
                .transpose()?;
            Ok::<_, Error>(AggregateCall {
                function: resolved,
                args: bound,
                distinct: *agg_distinct,
                order: binder.sort_keys(order)?,
                filter,
            })
        })?;
        let result = match over {
            Some(window) => self.window(call, window)?,
            None => self.aggregate(call)?,
        };
        if let Some(id) = result.as_column() {
            self.columns[id] = info;
        }
        if is_collated {
            return self.chosen_text(result, ty);
        }
        Ok(result)
    }

    /// Returns the arguments in the order of the function's parameters.
    pub(super) fn builtin_arguments(&mut self, call: &ast::FuncCall) -> Result<Vec<Expr>> {
        let function = call.funcname.name();
        let args = &call.args;
        let positional = args
            .iter()
            .take_while(|arg| !matches!(arg, Ast::NamedArgExpr(_)))
            .count();
        let mut bound: Vec<_> = self
            .exprs(&args[..positional])?
            .into_iter()
            .map(Some)
            .collect();
        let mismatch = || {
            Error::new(
                sqlstate::UNDEFINED_FUNCTION,
                format!("function {function} does not exist with these named arguments"),
            )
        };
        for arg in &args[positional..] {
            let Ast::NamedArgExpr(named) = arg else {
                return Err(Error::syntax(
                    "positional argument cannot follow named argument",
                ));
            };
            let (_, names) = PARAMETER_NAMES
                .iter()
                .find(|(name, _)| *name == function)
                .or(function
                    .starts_with("jsonb_path_")
                    .then_some(&JSONPATH_PARAMETERS))
                .ok_or_else(mismatch)?;
            let position = names
                .split(' ')
                .position(|name| name == named.name)
                .ok_or_else(mismatch)?;
            bound.resize(bound.len().max(position + 1), None);
            if bound[position].replace(self.expr(&named.arg)?).is_some() {
                return Err(Error::syntax(format!(
                    "argument name \"{}\" used more than once",
                    named.name
                )));
            }
        }
        // An omitted argument before a named one.
        let default = |position: usize| match (function, position) {
            ("make_interval", _) => Some(Expr::literal(0, Type::Int4)),
            ("jsonb_set_lax", 3) => Some(Expr::literal(true, Type::Bool)),
            (_, 2) if function.starts_with("jsonb_path_") => {
                Some(Expr::literal("{}", Type::Unknown))
            }
            _ => None,
        };
        bound
            .into_iter()
            .enumerate()
            .map(|(position, arg)| arg.or_else(|| default(position)).ok_or_else(mismatch))
            .collect()
    }

    /// Calls a built-in scalar or set-returning function.
    pub(super) fn call(&mut self, name: &str, args: Vec<Expr>) -> Result<Expr> {
        let function = resolve_function(name, &types_of(&args))?;
        self.check_allowed(function.kind)?;
        self.apply(function, args)
    }

    /// Casts the arguments to the types that the function takes.
    pub(super) fn apply(&mut self, function: Function, args: Vec<Expr>) -> Result<Expr> {
        let (function, args) = self.prepare_call(function, args)?;
        let ty = function.ret;
        Ok(Expr::new(ExprKind::Call(function), args, ty))
    }

    /// The parts of what [`Self::apply`] returns.
    pub(super) fn prepare_call(
        &mut self,
        function: Function,
        args: Vec<Expr>,
    ) -> Result<(Function, Vec<Expr>)> {
        let args = args
            .into_iter()
            .zip(&function.args)
            .map(|(arg, ty)| self.coerce(arg, *ty))
            .collect::<Result<Vec<_>>>()?;
        self.reject_search(&function, &args)?;
        Ok((self.with_letters(function, &args)?, args))
    }

    pub(super) fn check_allowed(&self, kind: FunctionKind) -> Result<()> {
        let (Clause::Grouped(clause) | Clause::Sets(clause) | Clause::Plain(clause)) =
            self.level.clause
        else {
            return Ok(());
        };
        let (code, kind) = match (kind, self.level.clause) {
            (FunctionKind::Scalar, _)
            | (FunctionKind::Aggregate, Clause::Grouped(_))
            | (FunctionKind::Set, Clause::Sets(_)) => {
                return Ok(());
            }
            (FunctionKind::Aggregate, _) => (sqlstate::GROUPING_ERROR, "aggregate"),
            (FunctionKind::Window, _) => (sqlstate::WINDOWING_ERROR, "window"),
            (FunctionKind::Set, _) => (sqlstate::FEATURE_NOT_SUPPORTED, "set-returning"),
        };
        Err(Error::new(
            code,
            format!("{kind} functions are not allowed in {clause}"),
        ))
    }

    /// Fails if an aggregate or `GROUPING` with these operands would belong to an enclosing query.
    pub(super) fn reject_outer<'e>(
        &self,
        operands: impl Iterator<Item = &'e Expr>,
        what: &str,
    ) -> Result<()> {
        let columns: Vec<_> = operands.flat_map(Expr::columns).collect();
        let is_own = |id: &ColumnId| {
            self.level.provides(*id) || self.level.aggregates.iter().any(|(own, _)| own == id)
        };
        if !columns.is_empty() && !columns.iter().any(is_own) {
            return Err(Error::unsupported(format_args!(
                "{what} over only the columns of an enclosing query"
            )));
        }
        Ok(())
    }

    /// Adds an aggregate to the current query and returns its result column.
    pub(super) fn aggregate(&mut self, mut call: AggregateCall) -> Result<Expr> {
        self.reject_outer(
            call.args
                .iter()
                .chain(&call.filter)
                .chain(call.order.iter().map(|key| &key.expr)),
            "an aggregate",
        )?;
        self.check_allowed(FunctionKind::Aggregate)?;
        if call.distinct {
            for arg in &call.args {
                self.comparable(arg.clone(), "equality")?;
            }
            let is_cast_of = |arg: &Expr, key: &Expr| {
                matches!(
                    arg.kind,
                    ExprKind::Cast {
                        explicit: false,
                        ..
                    }
                ) && arg.args[0] == *key
            };
            if !call.order.iter().all(|key| {
                call.args.iter().any(|arg| {
                    unmarked(arg) == uncollated(&key.expr) || is_cast_of(arg, uncollated(&key.expr))
                })
            }) {
                let message = "in an aggregate with DISTINCT, ORDER BY expressions must appear in \
                    argument list";
                return Err(Error::new(sqlstate::INVALID_COLUMN_REFERENCE, message));
            }
            self.collate_distinct(&mut call)?;
        }
        let ty = call.function.ret;
        if let Some((id, _)) = self
            .level
            .aggregates
            .iter()
            .find(|(_, other)| *other == call && !call.args.iter().any(Expr::is_volatile))
        {
            return Ok(Expr::column(*id, ty));
        }
        let id = self.new_column();
        self.level.aggregates.push((id, call));
        Ok(Expr::column(id, ty))
    }

    pub(super) fn sort_keys(&mut self, order: &[ast::SortBy]) -> Result<Vec<SortKey>> {
        order
            .iter()
            .map(|item| {
                self.expr(&item.node)
                    .and_then(|expr| self.sort_key(expr, item))
            })
            .collect()
    }

    /// Combines the bound expression of an `ORDER BY` item with its options.
    pub(super) fn sort_key(&mut self, expr: Expr, item: &ast::SortBy) -> Result<SortKey> {
        let descending = match (item.sortby_dir, item.use_op.name()) {
            (SortByDir::Descending, _) | (SortByDir::Using, ">") => true,
            (SortByDir::Using, symbol) if symbol != "<" => {
                return Err(Error::unsupported(format_args!(
                    "ORDER BY ... USING {symbol}"
                )));
            }
            _ => false,
        };
        let nulls_first = item.sortby_nulls == SortByNulls::First
            || (item.sortby_nulls == SortByNulls::Default && descending);
        let expr = self.comparable(expr, "ordering")?;
        Ok(SortKey {
            expr: self.collated(vec![expr])?.remove(0),
            descending,
            nulls_first,
        })
    }

    /// Binds a value that may not read the columns of the current query.
    pub(super) fn row_independent(&mut self, expr: &Ast, clause: &'static str) -> Result<Expr> {
        let expr = self.expr_in(Clause::Plain(clause), expr)?;
        if expr.columns().into_iter().any(|id| self.level.provides(id)) {
            return Err(Error::new(
                sqlstate::INVALID_COLUMN_REFERENCE,
                format!("argument of {clause} must not contain variables"),
            ));
        }
        Ok(expr)
    }
}
