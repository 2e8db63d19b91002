//! `RANGE` offsets: the sort key at which a frame starts or ends.

use std::cmp::Ordering;

use sql_planner::SortKey;
use sql_types::{
    Datum, Env, Error, Function, Numeric, Result, Type, cast, resolve_operator, sqlstate,
};

/// One edge of a frame, at a fixed distance from the current row's sort key.
pub(super) struct Distance {
    /// The position of the sort key among the operands of a row.
    key: usize,
    descending: bool,
    nulls_first: bool,
    is_end: bool,
    offset: Datum,
    subtracts: bool,
    /// Applies the offset, for the types that need more than machine arithmetic.
    operator: Option<Function>,
}

/// The sort key at an edge. Integers and times are widened, so that applying an offset cannot
/// overflow.
pub(super) enum Limit {
    Wide(i128),
    Value(Datum),
}

impl Distance {
    pub(super) fn new(
        order: &SortKey,
        key: usize,
        offset: Datum,
        is_preceding: bool,
        is_end: bool,
    ) -> Result<Self> {
        let subtracts = is_preceding != order.descending;
        let operands = match order.expr.ty {
            Type::Numeric => Some([Type::Numeric; 2]),
            ty @ (Type::Date | Type::Timestamp | Type::TimestampTz | Type::Interval) => {
                Some([ty, Type::Interval])
            }
            _ => None,
        };
        let operator = operands
            .map(|types| resolve_operator(if subtracts { "-" } else { "+" }, &types))
            .transpose()?;
        // A time ignores the months and days of its offset.
        let offset = match offset {
            Datum::Interval(interval) if order.expr.ty == Type::Time => Datum::Int(interval.micros),
            other => other,
        };
        Ok(Self {
            key,
            descending: order.descending,
            nulls_first: order.nulls_first,
            is_end,
            offset,
            subtracts,
            operator,
        })
    }

    /// The limit for the row with these operands. As in PostgreSQL, an invalid offset is an error
    /// only once it is applied.
    pub(super) fn limit(&self, operands: &[Datum], env: &dyn Env) -> Result<Limit> {
        let key = &operands[self.key];
        if key.is_null() {
            return Ok(Limit::Value(Datum::Null));
        }
        // An infinite distance from an infinite key reaches every number.
        let reaches_up = self.is_end != self.descending;
        Ok(Limit::Value(match (key, &self.offset, &self.operator) {
            (Datum::Int(key) | Datum::Time(key), Datum::Int(offset @ 0..), _) => {
                return Ok(Limit::Wide(
                    i128::from(*key) + i128::from(if self.subtracts { -offset } else { *offset }),
                ));
            }
            (Datum::Float(key), Datum::Float(offset), _) if *offset >= 0.0 => {
                match if self.subtracts {
                    key - offset
                } else {
                    key + offset
                } {
                    sum if sum.is_nan() && !key.is_nan() => if reaches_up {
                        f64::INFINITY
                    } else {
                        f64::NEG_INFINITY
                    }
                    .into(),
                    sum => sum.into(),
                }
            }
            (Datum::Numeric(number), Datum::Numeric(offset), Some(operator))
                if (Numeric::from(0)..Numeric::NaN).contains(offset) =>
            {
                match operator.call(&[key.clone(), self.offset.clone()], env)? {
                    Datum::Numeric(Numeric::NaN) if *number != Numeric::NaN => if reaches_up {
                        Numeric::Infinity
                    } else {
                        Numeric::NegativeInfinity
                    }
                    .into(),
                    sum => sum,
                }
            }
            (_, Datum::Interval(offset), Some(operator)) if offset.span() >= 0 => {
                operator.call(&[key.clone(), self.offset.clone()], env)?
            }
            _ => {
                let message = "invalid preceding or following size in window function";
                return Err(Error::new(
                    sqlstate::INVALID_PRECEDING_OR_FOLLOWING_SIZE,
                    message,
                ));
            }
        }))
    }

    /// Whether the row with these operands comes before the edge.
    pub(super) fn is_before(
        &self,
        operands: &[Datum],
        limit: &Limit,
        env: &dyn Env,
    ) -> Result<bool> {
        let key = &operands[self.key];
        let is_null_limit = matches!(limit, Limit::Value(Datum::Null));
        let order = match (key, limit) {
            (Datum::Null, _) | (_, Limit::Value(Datum::Null)) => key.is_null().cmp(&is_null_limit),
            (Datum::Int(key) | Datum::Time(key), Limit::Wide(limit)) => i128::from(*key).cmp(limit),
            (Datum::Date(_), Limit::Value(limit)) => {
                cast(key.clone(), Type::Date, Type::Timestamp, env)?.cmp(limit)
            }
            (_, Limit::Value(limit)) => key.cmp(limit),
            (_, Limit::Wide(_)) => {
                return Err(Error::internal(
                    "the sort keys of a window have different types",
                ));
            }
        };
        let is_reversed = if key.is_null() || is_null_limit {
            self.nulls_first
        } else {
            self.descending
        };
        Ok(match if is_reversed { order.reverse() } else { order } {
            Ordering::Less => true,
            Ordering::Equal => self.is_end,
            Ordering::Greater => false,
        })
    }
}
