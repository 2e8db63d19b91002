//! Evaluates scalar expressions on one row.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use sql_types::{Datum, Env, Error, Field, Function, Result, cast, sqlstate};

use crate::expr::performs_io;
use crate::{Comparison, Expr, ExprKind, Query, Subquery, SubqueryCache};

/// The most memory that the operands of one array, row or function may take together.
const MAX_OPERAND_BYTES: usize = 512 << 20;
/// A larger function result is not stored in a plan, where no memory limit would count it.
const MAX_FOLDED_BYTES: usize = 256 << 10;

/// What an expression may read besides its row.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The session's settings and catalog.
    pub env: &'a dyn Env,
    /// The statement's parameter values.
    pub parameters: &'a [Datum],
}

/// Takes a row, and returns whether it wants no more.
pub type RowVisitor<'a> = dyn FnMut(&[Datum]) -> Result<bool> + Send + 'a;

/// Performs I/O for the expressions of one statement execution.
#[async_trait]
pub trait Runtime: Send + Sync {
    /// Runs a query that has no outer columns.
    async fn query(&self, query: &Query) -> Result<Vec<Vec<Datum>>>;

    /// Calls `nextval`, `setval` or `pg_sleep`. No argument is NULL.
    async fn call(&self, function: &Function, args: &[Datum]) -> Result<Datum>;

    /// The subquery results of this execution.
    fn subqueries(&self) -> &SubqueryCache;

    /// Visits the rows of a subquery with side effects. An implementation should not compute a row
    /// that `visit` does not want.
    async fn visit_rows(
        &self,
        subquery: &Arc<Subquery>,
        outer: &[Datum],
        visit: &mut RowVisitor<'_>,
    ) -> Result<()>;
}

/// Evaluates the argument of the `LIMIT` or `OFFSET` clause. NULL gives `None`.
pub fn row_count(expr: &Expr, context: &Context, clause: &str) -> Result<Option<usize>> {
    let code = match clause {
        "LIMIT" => sqlstate::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE,
        _ => sqlstate::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE,
    };
    let count = expr.eval(&[], context)?.as_int();
    count
        .map(usize::try_from)
        .transpose()
        .map_err(|_| Error::new(code, format!("{clause} must not be negative")))
}

/// Three-valued `OR` that stops at the first true value.
pub(crate) fn any(results: impl Iterator<Item = Result<Datum>>) -> Result<Datum> {
    let mut outcome = Datum::Bool(false);
    for result in results {
        match result? {
            Datum::Bool(true) => return Ok(Datum::Bool(true)),
            Datum::Null => outcome = Datum::Null,
            _ => {}
        }
    }
    Ok(outcome)
}

fn compare(comparison: Comparison, left: &Datum, right: &Datum) -> Datum {
    if left.is_null() || right.is_null() {
        Datum::Null
    } else {
        Datum::Bool(comparison.holds(left.cmp(right)))
    }
}

#[derive(Default)]
struct Operands {
    values: Vec<Datum>,
    bytes: usize,
}

impl Operands {
    fn push(&mut self, value: Datum) -> Result<()> {
        self.bytes += value.memory_size();
        if self.bytes > MAX_OPERAND_BYTES {
            let message = format!(
                "the operands of an expression exceed {} MiB",
                MAX_OPERAND_BYTES >> 20
            );
            return Err(Error::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
        }
        self.values.push(value);
        Ok(())
    }
}

/// The progress of an operation that evaluates only the operands it needs.
struct ShortCircuit<'a> {
    expr: &'a Expr,
    next: usize,
    result: Datum,
}

impl<'a> ShortCircuit<'a> {
    fn start(expr: &'a Expr) -> Option<Self> {
        let result = match expr.kind {
            ExprKind::And => Datum::Bool(true),
            ExprKind::Or => Datum::Bool(false),
            ExprKind::Case | ExprKind::Coalesce => Datum::Null,
            _ => return None,
        };
        Some(Self {
            expr,
            next: 0,
            result,
        })
    }

    fn operand(&self) -> Option<&'a Expr> {
        self.expr.args.get(self.next)
    }

    fn accept(&mut self, value: Datum) {
        let count = self.expr.args.len();
        self.next += 1;
        match (&self.expr.kind, value) {
            (ExprKind::Case, condition) if self.next % 2 == 1 && self.next < count => {
                self.next += usize::from(condition.as_bool() != Some(true));
            }
            (ExprKind::And, Datum::Bool(true)) | (ExprKind::Or, Datum::Bool(false)) => {}
            (ExprKind::And | ExprKind::Or | ExprKind::Coalesce, Datum::Null) => {
                self.result = Datum::Null
            }
            (_, value) => {
                self.result = value;
                self.next = count;
            }
        }
    }
}

impl Expr {
    /// Evaluates an expression for which [`Expr::needs_io`] is false.
    pub fn eval(&self, row: &[Datum], context: &Context) -> Result<Datum> {
        self.value(row, context).map(Cow::into_owned)
    }

    /// Whether a condition is true, rather than false or NULL.
    pub fn is_true(&self, row: &[Datum], context: &Context) -> Result<bool> {
        if !matches!(self.kind, ExprKind::And) {
            return Ok(self.value(row, context)?.as_bool() == Some(true));
        }
        self.args.iter().try_fold(true, |all, condition| {
            Ok(all && condition.is_true(row, context)?)
        })
    }

    fn value<'a>(&'a self, row: &'a [Datum], context: &Context<'a>) -> Result<Cow<'a, Datum>> {
        let lookup = |values: &'a [Datum], position: usize| {
            values
                .get(position)
                .map(Cow::Borrowed)
                .ok_or_else(|| Error::internal(format!("{:?} has no value", self.kind)))
        };
        let value = match (&self.kind, &self.args[..]) {
            (ExprKind::Literal(value), _) => return Ok(Cow::Borrowed(value)),
            (ExprKind::Column(position), _) => return lookup(row, *position),
            (ExprKind::Parameter(position), _) => return lookup(context.parameters, *position),
            (ExprKind::Compare(comparison), [left, right]) => compare(
                *comparison,
                &*left.value(row, context)?,
                &*right.value(row, context)?,
            ),
            (_, args) => match (ShortCircuit::start(self), args) {
                (Some(mut state), _) => {
                    while let Some(operand) = state.operand() {
                        state.accept(operand.eval(row, context)?);
                    }
                    state.result
                }
                (None, [only]) => self.apply(&[only.eval(row, context)?], context)?,
                (None, [left, right])
                    if !matches!(self.kind, ExprKind::Row(_) | ExprKind::Array) =>
                {
                    self.apply(
                        &[left.eval(row, context)?, right.eval(row, context)?],
                        context,
                    )?
                }
                // Measuring the array would make reading one element take linear time.
                (None, _)
                    if matches!(
                        &self.kind,
                        ExprKind::Call(own) if own.name == "array_subscript"
                    ) =>
                {
                    let operands = args.iter().map(|arg| arg.eval(row, context));
                    self.apply(&operands.collect::<Result<Vec<_>>>()?, context)?
                }
                (None, _) => {
                    let mut operands = Operands::default();
                    args.iter()
                        .try_for_each(|arg| operands.push(arg.eval(row, context)?))?;
                    self.apply(&operands.values, context)?
                }
            },
        };
        Ok(Cow::Owned(value))
    }

    /// Applies the operation to the values of all its operands.
    fn apply(&self, args: &[Datum], context: &Context) -> Result<Datum> {
        match (&self.kind, args) {
            (ExprKind::Call(function), _) => function.call(args, context.env),
            (ExprKind::Cast { explicit, typmod }, [value]) => {
                cast(value.clone(), self.args[0].ty, self.ty, context.env)?
                    .apply_typmod(self.ty, *typmod, *explicit)
            }
            (ExprKind::Compare(comparison), [left, right]) => Ok(compare(*comparison, left, right)),
            (ExprKind::CompareAny(_) | ExprKind::Any(_), [_, Datum::Null]) => Ok(Datum::Null),
            (ExprKind::CompareAny(comparison), [left, array])
                if let Some(elements) = array.as_array() =>
            {
                any(elements
                    .iter()
                    .map(|element| Ok(compare(*comparison, left, element))))
            }
            (ExprKind::Any(test), [left, array]) if let Some(elements) = array.as_array() => {
                any(elements
                    .iter()
                    .map(|element| test.eval(&[left.clone(), element.clone()], context)))
            }
            (ExprKind::Not, [value]) => Ok(value.as_bool().map(|value| !value).into()),
            (ExprKind::IsNull, [value]) => Ok(value.is_null().into()),
            (ExprKind::FieldsAreNull(null), [Datum::Record(fields)]) => Ok(fields
                .iter()
                .all(|field| field.value.is_null() == *null)
                .into()),
            (ExprKind::FieldsAreNull(null), _) => Ok(Datum::Bool(*null)),
            (ExprKind::Array, _) => Ok(Datum::Array(args.into())),
            (ExprKind::Row(_), _) if self.ty != sql_types::Type::Record => {
                Datum::record(self.ty.compose(args.iter().cloned()).fields().to_vec())
            }
            (ExprKind::Row(names), _) => {
                let fields = names
                    .iter()
                    .cloned()
                    .chain((1..).map(|number| format!("f{number}").into()))
                    .zip(&self.args)
                    .zip(args);
                Datum::record(fields.map(|((name, arg), value)| Field {
                    name,
                    ty: arg.ty,
                    value: value.clone(),
                }))
            }
            (ExprKind::Let(body), _) => body.eval(args, context),
            _ => Err(Error::internal(
                "an expression that needs I/O was evaluated synchronously",
            )),
        }
    }

    /// Evaluates any expression, including subqueries and sequence functions.
    pub async fn eval_io(
        &self,
        row: &[Datum],
        context: &Context<'_>,
        runtime: &dyn Runtime,
    ) -> Result<Datum> {
        if self.needs_io() {
            self.eval_boxed(row, context, runtime).await
        } else {
            self.eval(row, context)
        }
    }

    fn eval_boxed<'a>(
        &'a self,
        row: &'a [Datum],
        context: &'a Context,
        runtime: &'a dyn Runtime,
    ) -> Pin<Box<dyn Future<Output = Result<Datum>> + Send + 'a>> {
        Box::pin(async move {
            if let Some(mut state) = ShortCircuit::start(self) {
                while let Some(operand) = state.operand() {
                    state.accept(operand.eval_io(row, context, runtime).await?);
                }
                return Ok(state.result);
            }
            let mut operands = Operands::default();
            for arg in &self.args {
                operands.push(arg.eval_io(row, context, runtime).await?)?;
            }
            let args = operands.values;
            match &self.kind {
                ExprKind::Subquery(subquery) => subquery.eval(&args, context, runtime).await,
                ExprKind::Let(body) => body.eval_io(&args, context, runtime).await,
                ExprKind::Call(function)
                    if performs_io(function) && !args.iter().any(Datum::is_null) =>
                {
                    runtime.call(function, &args).await
                }
                _ => self.apply(&args, context),
            }
        })
    }

    /// Replaces parameters and constant subexpressions with their values.
    ///
    /// A subexpression that fails is left in place, because a `CASE` may never reach it.
    pub fn fold(&mut self, context: &Context) {
        self.args.iter_mut().for_each(|arg| arg.fold(context));
        if self.operation_is_foldable()
            && self.args.iter().all(|arg| arg.as_literal().is_some())
            && let Ok(value) = self.eval(&[], context)
            && (!matches!(self.kind, ExprKind::Call(_)) || value.memory_size() <= MAX_FOLDED_BYTES)
        {
            *self = Self::literal(value, self.ty);
        }
    }
}
