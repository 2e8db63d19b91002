//! Evaluates expressions on whole columns.
//!
//! A kernel has no side effects and raises no errors, so it may also compute rows that a `CASE` or
//! `AND` would skip. It gives up on anything unusual, such as an overflow. The caller then
//! evaluates that batch row by row, which defines the result.

mod arithmetic;
mod compare;
mod like;

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, UInt32Array};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{and_kleene, is_not_null, is_null, not, or_kleene, take};
use sql_planner::{Comparison, Expr, ExprKind};
use sql_types::{Datum, NO_TYPMOD, Type, cast_is_noop};

use crate::batch::{Batch, data_type, to_array, trimmed, true_rows};

/// The values of an expression that reads the batch's columns by position, unless the kernels give
/// up.
pub(crate) fn evaluate(expr: &Expr, batch: &Batch) -> Option<ArrayRef> {
    let operand = |expr| evaluate(expr, batch);
    let flags = |expr| Some(operand(expr)?.as_boolean_opt()?.clone());
    let result: ArrayRef = match (&expr.kind, &expr.args[..]) {
        (ExprKind::Column(position), _) => batch.arrays.get(*position)?.clone(),
        (ExprKind::Literal(value), _) => take(
            &single(value, expr.ty),
            &UInt32Array::from_value(0, batch.rows),
            None,
        )
        .ok()?,
        (ExprKind::Compare(comparison), [left, right]) => {
            Arc::new(compare::compare(*comparison, left, right, batch)?)
        }
        (ExprKind::CompareAny(Comparison::Eq), [left, list]) => {
            Arc::new(compare::is_in(left, list, batch)?)
        }
        (ExprKind::And | ExprKind::Or, [first, others @ ..]) => {
            let combine = if expr.kind == ExprKind::And {
                and_kleene
            } else {
                or_kleene
            };
            Arc::new(
                others
                    .iter()
                    .try_fold(flags(first)?, |all, next| combine(&all, &flags(next)?).ok())?,
            )
        }
        (ExprKind::Not, [inner]) => Arc::new(not(&flags(inner)?).ok()?),
        (ExprKind::IsNull, [inner]) => Arc::new(is_null(&operand(inner)?).ok()?),
        (ExprKind::Coalesce, [others @ .., last]) => {
            others.iter().try_rfold(operand(last)?, |rest, next| {
                let values = operand(next)?;
                zip(&is_not_null(&values).ok()?, &values, &rest).ok()
            })?
        }
        (ExprKind::Case, [arms @ .., otherwise]) => {
            arms.chunks(2).try_rfold(operand(otherwise)?, |rest, arm| {
                zip(
                    &BooleanArray::new(true_rows(&operand(arm.first()?)?), None),
                    &operand(arm.get(1)?)?,
                    &rest,
                )
                .ok()
            })?
        }
        (
            ExprKind::Cast {
                typmod: NO_TYPMOD, ..
            },
            [inner],
        ) => match (inner.ty, expr.ty) {
            (from, to) if cast_is_noop(from, to) => operand(inner)?,
            (Type::Bpchar, Type::Text | Type::Varchar) => trimmed(&operand(inner)?),
            _ => arithmetic::cast(inner, expr.ty, batch)?,
        },
        (ExprKind::Call(function), [left, right]) if function.routine().is_none() => {
            match function.name {
                "~~" | "!~~" => Arc::new(like::like(
                    left,
                    right.as_literal()?.as_str()?,
                    function.name == "!~~",
                    batch,
                )?),
                symbol => arithmetic::apply(symbol, left, right, expr.ty, batch)?,
            }
        }
        _ => return None,
    };
    (*result.data_type() == data_type(expr.ty)).then_some(result)
}

fn single(value: &Datum, ty: Type) -> ArrayRef {
    to_array(&mut std::iter::once(value), ty)
}

#[cfg(test)]
mod tests {
    use sql_planner::Context;
    use sql_types::codec::encode_value;
    use sql_types::{DefaultEnv, resolve_operator};

    use super::*;
    use crate::batch::value;

    const SAMPLES: [(&str, &str); 8] = [
        ("int2", "0;-1;7;32767;-32768"),
        ("int4", "0;-1;7;2147483647;-2147483648"),
        ("int8", "0;-1;7;9223372036854775807;-9223372036854775808"),
        ("float8", "0;-0;1.5;-2;1e308;1e-308;NaN;Infinity"),
        (
            "numeric",
            "0;0.00;1.0;1.00;-2.5;9223372036854775807;1e-20;1e30;NaN",
        ),
        (
            "text",
            ";a;a ;%;a%;%a;%a%b%;ab;ba;abab;a_;é%;éa;a rather long value",
        ),
        (
            "bpchar",
            ";a;a ;%;a%;%a;b;é              ;a rather long value  ",
        ),
        (
            "date",
            "2000-01-01;1999-12-31;infinity;-infinity;300000-01-01",
        ),
    ];

    /// Every operation on two columns, or on a column and a constant.
    fn operations(ty: Type, constant: &Datum) -> Vec<Expr> {
        let [left, right] = [0, 1].map(|position| Expr::column(position, ty));
        let mut all = vec![left.clone().or_else(right.clone())];
        for right in [right, Expr::literal(constant.clone(), ty)] {
            all.extend(
                [Comparison::Eq, Comparison::Lt, Comparison::GtEq]
                    .map(|comparison| left.clone().compare(comparison, right.clone())),
            );
            for function in ["+", "-", "*", "/", "%", "~~", "!~~"]
                .iter()
                .filter_map(|symbol| resolve_operator(symbol, &[ty, ty]).ok())
            {
                all.push(Expr::new(
                    ExprKind::Call(function.clone()),
                    vec![left.clone(), right.clone()],
                    function.ret,
                ));
            }
        }
        for list in [
            vec![constant.clone()],
            vec![constant.clone(), Datum::Null],
            Vec::new(),
        ] {
            let operands = vec![left.clone(), Expr::literal(list, ty.array().unwrap())];
            all.push(Expr::new(
                ExprKind::CompareAny(Comparison::Eq),
                operands,
                Type::Bool,
            ));
        }
        let cast = |to| {
            Expr::new(
                ExprKind::Cast {
                    explicit: true,
                    typmod: NO_TYPMOD,
                },
                vec![left.clone()],
                to,
            )
        };
        all.extend(
            [
                Type::Int2,
                Type::Int8,
                Type::Float8,
                Type::Numeric,
                Type::Text,
                Type::Timestamp,
            ]
            .map(cast),
        );
        all
    }

    #[test]
    fn a_kernel_either_gives_up_or_agrees_with_the_evaluator() {
        let encoded = |value: &Datum| {
            let mut bytes = Vec::new();
            encode_value(value, &mut bytes);
            bytes
        };
        let mut agreed = 0;
        for (name, texts) in SAMPLES {
            let ty = Type::from_name(name).unwrap();
            let values: Vec<_> = texts
                .split(';')
                .map(|text| Datum::from_text(text, ty, &DefaultEnv).unwrap())
                .chain([Datum::Null])
                .collect();
            for row in values
                .iter()
                .flat_map(|left| values.iter().map(|right| vec![left.clone(), right.clone()]))
            {
                let batch = Batch::from_rows(std::slice::from_ref(&row), &[ty, ty]);
                for expr in operations(ty, &row[1]) {
                    let Some(array) = evaluate(&expr, &batch) else {
                        continue;
                    };
                    let expected = expr.eval(
                        &row,
                        &Context {
                            env: &DefaultEnv,
                            parameters: &[],
                        },
                    );
                    assert_eq!(
                        expected.as_ref().map(encoded),
                        Ok(encoded(&value(&array, expr.ty, 0).unwrap())),
                        "{row:?} {expr:?}"
                    );
                    agreed += 1;
                }
            }
        }
        assert!(agreed > 8000, "{agreed}");
    }
}
