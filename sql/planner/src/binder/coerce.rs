//! Inserts casts and infers parameter types.

use sql_types::{
    CastContext, Datum, Error, NO_TYPMOD, Result, Type, Volatility, can_cast, cast_is_noop,
    common_type, sqlstate,
};

use super::Binder;
use crate::{Context, Expr, ExprKind};

impl Binder<'_> {
    /// Applies a cast that is known to be allowed.
    fn convert(&mut self, expr: Expr, ty: Type, typmod: i32, explicit: bool) -> Result<Expr> {
        let convert = |binder: &mut Self, value| binder.convert(value, ty, typmod, explicit);
        if let Some(converted) = self.convert_under_clause(&expr, convert)? {
            return Ok(converted);
        }
        if let ExprKind::Parameter(index) = expr.kind
            && expr.ty == Type::Unknown
            && let Some(collation) = self.domain_collation(ty)
        {
            self.parameter_collations.insert(index, collation);
        }
        let source = expr.location;
        let (ty, typmod) = ty.base_with(typmod);
        if !explicit {
            self.note_cast(source, expr.ty, ty);
        }
        self.build_cast(expr, ty, typmod, explicit && typmod != NO_TYPMOD)
            .map_err(|error| source.attach_to(error))
    }

    pub(super) fn build_cast(
        &mut self,
        mut expr: Expr,
        ty: Type,
        typmod: i32,
        explicit: bool,
    ) -> Result<Expr> {
        if let (ExprKind::Parameter(index), Type::Unknown) = (&expr.kind, expr.ty) {
            expr.ty = if ty == Type::Unknown { Type::Text } else { ty };
            let inferred = &mut self.parameters[*index];
            if *inferred == Type::Unknown {
                *inferred = expr.ty;
            } else if !cast_is_noop(*inferred, expr.ty) {
                return Err(Error::new(
                    sqlstate::AMBIGUOUS_PARAMETER,
                    format!("inconsistent types deduced for parameter ${}", index + 1),
                ));
            }
        }
        if ty == Type::Unknown || (expr.ty == ty && typmod == NO_TYPMOD) {
            return Ok(expr);
        }
        let from = expr.ty;
        let literal_is_null = expr.as_literal().map(|value| value.is_null());
        let text = expr
            .as_literal()
            .and_then(Datum::as_str)
            .filter(|_| from == Type::Unknown);
        if let Some(name) = text
            && let Some(oid) = self.search_constant(name, ty)?
        {
            return Ok(Expr::literal(oid, ty));
        }
        let is_fixed = text.is_some_and(|text| is_fixed_literal(text, ty));
        // `IntervalStyle` decides whether the sign of `-1 2:00` applies to both parts.
        let depends_on_style = ty == Type::Interval
            && text.is_some_and(|text| {
                let numbers = text
                    .split(' ')
                    .filter(|word| word.starts_with(|first: char| first.is_ascii_digit()));
                text.trim_start().starts_with('-') && numbers.count() > 0
            });
        let cast = Expr::new(ExprKind::Cast { explicit, typmod }, vec![expr], ty);
        // An explicit modifier stays in the tree, because it is part of the result's description.
        if literal_is_null
            .is_some_and(|null| null || is_fixed || cast.volatility() == Volatility::Immutable)
            && !explicit
            && !depends_on_style
        {
            // A stored definition must stay usable, even with a `citext` that would be refused now.
            let letters = if self.is_stored || !ty.contains(&|part| part == Type::Citext) {
                self.catalog.letters()
            } else {
                self.catalog.ctype_collation().letters()
            };
            match cast.eval(
                &[],
                &Context {
                    env: &letters,
                    parameters: &[],
                },
            ) {
                Ok(value) => return Ok(Expr::literal(value, ty)),
                Err(error) if from == Type::Unknown => return Err(error),
                Err(_) => {}
            }
        }
        if let Some(casts) = &mut self.literal_casts
            && from == Type::Unknown
            && self.view.is_none()
        {
            casts.push(cast.clone());
        }
        Ok(cast)
    }

    /// Applies the implicit cast that overload resolution or [`common_type`] chose.
    pub(super) fn coerce(&mut self, expr: Expr, ty: Type) -> Result<Expr> {
        self.convert(expr, ty, NO_TYPMOD, false)
    }

    /// Like [`Self::coerce`], but omits a cast that keeps the value, so that an indexed column
    /// stays recognizable.
    pub(super) fn coerce_operand(&mut self, expr: Expr, ty: Type) -> Result<Expr> {
        if expr.ty == Type::Unknown || !cast_is_noop(expr.ty, ty) {
            return self.coerce(expr, ty);
        }
        self.note_cast(expr.location, expr.ty, ty);
        Ok(if expr.as_literal().is_some() {
            Expr { ty, ..expr }
        } else {
            expr
        })
    }

    /// Gives an untyped literal or parameter the type `text`.
    pub(super) fn resolve_unknown(&mut self, mut expr: Expr) -> Result<Expr> {
        if let (ExprKind::Parameter(index), Type::Unknown) = (&expr.kind, expr.ty) {
            expr.ty = self.parameters[*index];
        }
        if expr.ty == Type::Unknown {
            self.coerce(expr, Type::Text)
        } else {
            Ok(expr)
        }
    }

    pub(super) fn explicit_cast(
        &mut self,
        mut expr: Expr,
        (ty, typmod): (Type, i32),
    ) -> Result<Expr> {
        expr = self.apply_user_cast(expr, ty, CastContext::Explicit)?;
        if let (Type::Int4 | Type::Int8, (Type::Bit, length)) = (expr.ty, ty.base_with(typmod)) {
            expr = self.call(
                "bits_of_integer",
                vec![expr, Expr::literal(length, Type::Int4)],
            )?;
        }
        if !can_cast(expr.ty, ty, CastContext::Explicit) {
            return Err(Error::new(
                sqlstate::CANNOT_COERCE,
                format!("cannot cast type {} to {ty}", expr.ty),
            ));
        }
        let value = self.convert(expr, ty, typmod, true)?;
        if ty.has_domain() {
            super::fields::typed_call(
                "domain_check",
                vec![
                    self.collate_as_domain(value, ty)?,
                    Expr::literal(ty.oid(), Type::Oid),
                ],
                ty.base(),
            )
        } else {
            Ok(value)
        }
    }

    /// Converts a value for storage in a column, which checks the constraints of its domain itself.
    pub(super) fn assign(
        &mut self,
        expr: Expr,
        ty: Type,
        typmod: i32,
        column: Option<&str>,
    ) -> Result<Expr> {
        let expr = self.apply_user_cast(expr, ty, CastContext::Assignment)?;
        if !can_cast(expr.ty, ty, CastContext::Assignment) {
            let target =
                column.map_or("the target".to_owned(), |name| format!("column \"{name}\""));
            let error = Error::new(
                sqlstate::DATATYPE_MISMATCH,
                format!(
                    "{target} is of type {ty} but expression is of type {}",
                    expr.ty
                ),
            );
            return Err(expr
                .location
                .attach_to(error.with_hint("You will need to rewrite or cast the expression.")));
        }
        self.convert(expr, ty, typmod, false)
    }

    /// Converts the argument of a construct that takes one type.
    pub(super) fn require(&mut self, expr: Expr, ty: Type, construct: &str) -> Result<Expr> {
        let expr = self.apply_user_cast(expr, ty, CastContext::Assignment)?;
        if !can_cast(expr.ty, ty, CastContext::Assignment) {
            return Err(Error::new(
                sqlstate::DATATYPE_MISMATCH,
                format!(
                    "argument of {construct} must be type {ty}, not type {}",
                    expr.ty
                ),
            ));
        }
        self.coerce(expr, ty)
    }

    /// Converts values to their common type.
    pub(super) fn unify(
        &mut self,
        construct: &str,
        values: Vec<Expr>,
    ) -> Result<(Vec<Expr>, Type)> {
        let ty = common_type(construct, &types_of(&values))?;
        Ok((
            values
                .into_iter()
                .map(|value| self.coerce(value, ty))
                .collect::<Result<_>>()?,
            ty,
        ))
    }

    /// Prepares a value for sorting or grouping. `operator` is "ordering" or "equality".
    pub(super) fn comparable(&mut self, expr: Expr, operator: &str) -> Result<Expr> {
        let expr = self.resolve_unknown(expr)?;
        if !expr.ty.is_ordered() {
            return Err(Error::new(
                sqlstate::UNDEFINED_FUNCTION,
                format!(
                    "could not identify an {operator} operator for type {}",
                    expr.ty
                ),
            ));
        }
        Ok(expr)
    }
}

/// Whether a literal means the same in every session and at any time, although others of its type
/// do not.
fn is_fixed_literal(text: &str, ty: Type) -> bool {
    // `DateStyle` decides the order of a date that does not start with its year.
    let starts_with_year = text.bytes().take_while(u8::is_ascii_digit).count() > 2;
    match ty {
        Type::Date | Type::Timestamp | Type::TimestampTz if !starts_with_year => false,
        Type::Date | Type::Time | Type::Timestamp => !text.contains(char::is_alphabetic),
        Type::TimeTz => {
            text.contains(['+', '-'])
                && text.matches('-').count() < 2
                && !text.contains(char::is_alphabetic)
        }
        // A numeric offset or `Z` follows the time of day.
        Type::TimestampTz => text.split_once(':').is_some_and(|(date, time)| {
            let has_words = date.contains(|letter: char| letter.is_alphabetic() && letter != 'T');
            date.matches('-').count() == 2
                && !has_words
                && time.contains(['+', '-', 'Z'])
                && !time.trim_end_matches('Z').contains(char::is_alphabetic)
        }),
        Type::RegClass => text.parse::<u32>().is_ok(),
        _ => false,
    }
}

pub(super) fn types_of(values: &[Expr]) -> Vec<Type> {
    values.iter().map(|value| value.ty).collect()
}
