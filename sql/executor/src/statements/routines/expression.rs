//! Evaluates the expressions of PL/pgSQL that need no statement, without copying the arrays and
//! strings that a loop builds.
//!
//! An expression reads the elements and the length of an array from the variable's
//! [buffer](super::value). An assignment that appends to its own variable, or replaces one element,
//! edits that buffer.

use sql_planner::{Expr, ExprKind};
use sql_types::{Datum, Function, NO_TYPMOD, Result, Type, Volatility, cast_is_noop};

use super::frame::{Frame, Variable};
use crate::evaluation::Context;

pub(super) struct Expression {
    pub(super) ty: Type,
    /// Whether it calls a routine that is declared `STABLE`.
    pub(super) calls_stable_routine: bool,
    pub(super) is_volatile: bool,
    value: Operands,
    edits: Option<Edits>,
}

/// Expressions, and the source of each of their parameters.
struct Operands {
    exprs: Vec<Expr>,
    inputs: Vec<Input>,
}

/// Each has the position of a variable.
enum Input {
    Whole(usize),
    /// The array, with any number of NULLs after its end.
    Padded(usize),
    /// The result of a function that grows by one with each of those NULLs.
    Length(usize, Function),
}

/// An expression such as `a || x || y`: calls that each take the result of the one before as their
/// first argument, starting with a variable.
struct Edits {
    variable: usize,
    calls: Vec<(Edit, Function)>,
    /// The other arguments of all the calls.
    operands: Operands,
}

#[derive(Clone, Copy, PartialEq)]
enum Edit {
    AppendItem,
    AppendArray,
    AppendText,
    SetItem,
}

impl Expression {
    /// `variables` has the position of the variable behind each parameter.
    pub(super) fn new(expr: &Expr, variables: &[usize]) -> Self {
        let is_stable_routine = |node: &Expr| {
            matches!(
                &node.kind,
                ExprKind::Call(function)
                    if function.routine().is_some() && function.volatility == Volatility::Stable
            )
        };
        Self {
            ty: expr.ty,
            calls_stable_routine: expr.descendants().any(is_stable_routine),
            is_volatile: expr.is_volatile(),
            value: Operands::new(vec![expr.clone()], variables),
            edits: Edits::new(expr, variables),
        }
    }

    pub(super) fn evaluate(&self, frame: &Frame, context: &Context) -> Result<Datum> {
        let parameters = self.value.parameters(frame, context)?;
        evaluate(&self.value.exprs[0], &parameters, context)
    }

    /// Evaluates the source of an assignment to the variable at `target`. Returns `None` if it has
    /// changed the variable instead.
    pub(super) fn evaluate_for(
        &self,
        target: usize,
        frame: &mut Frame,
        context: &Context,
    ) -> Result<Option<Datum>> {
        let Some(edits) = self.edits.as_ref().filter(|own| own.variable == target) else {
            return self.evaluate(frame, context).map(Some);
        };
        let operands = edits.operands.values(frame, context)?;
        let variable = &mut frame.variables[target];
        if edits.apply_in_place(variable, &operands, context)? {
            return Ok(None);
        }
        let mut value = variable.value.get().clone();
        let mut operands = operands.into_iter();
        for (_, function) in &edits.calls {
            let others = operands.by_ref().take(function.args.len() - 1);
            let args: Vec<_> = std::iter::once(value).chain(others).collect();
            value = function.call(&args, context)?;
        }
        Ok(Some(value))
    }
}

impl Edits {
    fn new(mut expr: &Expr, variables: &[usize]) -> Option<Self> {
        let mut chain = Vec::new();
        while let ExprKind::Call(function) = &expr.kind {
            chain.push((Edit::of(function)?, function, &expr.args[1..]));
            expr = expr.args[0].uncast();
        }
        chain.reverse();
        let ExprKind::Parameter(number) = expr.kind else {
            return None;
        };
        let sets_item = chain.iter().any(|(edit, ..)| *edit == Edit::SetItem);
        if chain.is_empty() || (sets_item && chain.len() > 1) {
            return None;
        }
        let operands = chain.iter().flat_map(|(.., args)| *args).cloned().collect();
        let calls = chain.iter().map(|(edit, call, _)| (*edit, (*call).clone()));
        Some(Self {
            variable: variables[number],
            calls: calls.collect(),
            operands: Operands::new(operands, variables),
        })
    }

    /// Makes all the edits or none, because an exception handler may read the variable. Returns
    /// false for the unusual values and the errors, which the functions themselves handle.
    fn apply_in_place(
        &self,
        variable: &mut Variable,
        operands: &[Datum],
        context: &Context,
    ) -> Result<bool> {
        let (ty, typmod) = variable.declared;
        let (first_edit, first_function) = &self.calls[0];
        if variable.is_constant || ty.has_domain() || !cast_is_noop(first_function.ret, ty) {
            return Ok(false);
        }
        let fit = |item: &Datum| item.clone().apply_typmod(ty, typmod, false);
        let calls = self.calls.iter().zip(operands);
        match first_edit {
            Edit::AppendText if typmod != NO_TYPMOD => Ok(false),
            Edit::AppendText => {
                let mut suffix = String::new();
                for ((_, function), operand) in calls {
                    // The operator converts an operand of another type.
                    match function.call(&["".into(), operand.clone()], context)? {
                        Datum::Text(text) => suffix.push_str(&text),
                        _ => return Ok(false),
                    }
                }
                Ok(variable.value.append_text(&suffix))
            }
            Edit::AppendItem | Edit::AppendArray => {
                let mut items = Vec::new();
                for ((edit, _), operand) in calls {
                    match (edit, operand) {
                        (Edit::AppendItem, item) => items.push(fit(item)?),
                        (_, Datum::Array(added)) => {
                            items.extend(added.iter().map(fit).collect::<Result<Vec<_>>>()?)
                        }
                        (_, Datum::Null) => {}
                        _ => return Ok(false),
                    }
                }
                Ok(variable.value.edit_array(|array| array.append(&items)))
            }
            Edit::SetItem => {
                let subscripts = operands[1..].iter().map(Datum::as_int);
                let Some(subscripts) = subscripts.collect::<Option<Vec<_>>>() else {
                    return Ok(false);
                };
                let item = fit(&operands[0])?;
                let value = &mut variable.value;
                Ok(value.edit_array(|array| array.set(&subscripts, &item)))
            }
        }
    }
}

impl Edit {
    fn of(function: &Function) -> Option<Self> {
        Some(match (function.name, &function.args[..]) {
            ("||", [Type::Text, _]) if function.ret == Type::Text => Self::AppendText,
            ("||" | "array_cat", [Type::Array(_), Type::Array(_)]) => Self::AppendArray,
            ("||" | "array_append", [Type::Array(_), _]) => Self::AppendItem,
            ("array_assign", [Type::Array(_), ..]) => Self::SetItem,
            _ => return None,
        })
    }
}

impl Operands {
    fn new(mut exprs: Vec<Expr>, variables: &[usize]) -> Self {
        let mut inputs = Vec::new();
        for expr in &mut exprs {
            assign_inputs(expr, variables, &mut inputs);
        }
        Self { exprs, inputs }
    }

    fn values(&self, frame: &Frame, context: &Context) -> Result<Vec<Datum>> {
        let parameters = self.parameters(frame, context)?;
        let exprs = self.exprs.iter();
        exprs
            .map(|expr| evaluate(expr, &parameters, context))
            .collect()
    }

    fn parameters(&self, frame: &Frame, context: &Context) -> Result<Vec<Datum>> {
        let value = |position: &usize| &frame.variables[*position].value;
        let read = |input: &Input| match input {
            Input::Whole(position) => Ok(value(position).get().clone()),
            Input::Padded(position) => Ok(value(position).padded().0),
            Input::Length(position, function) => {
                let (array, spare) = value(position).padded();
                let args = [array, Datum::Int(1)];
                let length = function.call(&args[..function.args.len()], context)?;
                Ok(length.as_int().map(|length| length - spare as i64).into())
            }
        };
        self.inputs.iter().map(read).collect()
    }
}

/// Gives each use of a variable a parameter of its own, which reads no more than that use needs.
fn assign_inputs(expr: &mut Expr, variables: &[usize], inputs: &mut Vec<Input>) {
    let mut parameter = |input| {
        inputs.push(input);
        ExprKind::Parameter(inputs.len() - 1)
    };
    let array = match expr.args.first().map(|first| (&first.kind, first.ty)) {
        Some((ExprKind::Parameter(number), Type::Array(_))) => Some(variables[*number]),
        _ => None,
    };
    let first_dimension = Some(&Datum::Int(1));
    let is_first_dimension = expr.args.get(1).and_then(Expr::as_literal) == first_dimension;
    let mut finished_args = 0;
    match (&mut expr.kind, array) {
        (ExprKind::Parameter(number), _) => expr.kind = parameter(Input::Whole(variables[*number])),
        (ExprKind::Call(function), Some(array)) => match function.name {
            "array_subscript" | "array_lower" | "array_ndims" => {
                expr.args[0].kind = parameter(Input::Padded(array));
                finished_args = 1;
            }
            name @ ("cardinality" | "array_length" | "array_upper")
                if name == "cardinality" || is_first_dimension =>
            {
                expr.kind = parameter(Input::Length(array, function.clone()));
                expr.args.clear();
            }
            _ => {}
        },
        (ExprKind::Let(body) | ExprKind::Any(body), _) => assign_inputs(body, variables, inputs),
        _ => {}
    }
    for arg in &mut expr.args[finished_args..] {
        assign_inputs(arg, variables, inputs);
    }
}

fn evaluate(expr: &Expr, parameters: &[Datum], context: &Context) -> Result<Datum> {
    let env = context;
    expr.eval(&[], &sql_planner::Context { env, parameters })
}
