//! The collations of the texts inside rows, arrays of rows and `jsonb`, and the order of `tsvector`
//! and `tsquery`, which are stored as text.
//!
//! Such a value has no collation itself. If a text in it needs a [sort key](super::collation), the
//! whole value is replaced by one, which `collation_nested_key` computes from a *pattern*: the code
//! of a collation, or a row with a pattern for each field.

use std::sync::Arc;

use sql_types::{Casing, Collation, Datum, Field, Result, Type};

use super::Binder;
use super::collation::{Derived, NESTED_KEY, call, has_collation};
use crate::{Expr, ExprKind};

/// An array has the collations of its elements.
#[derive(Clone)]
pub(super) enum Nested {
    NoText,
    /// All texts in the value have this one.
    Text(Derived),
    Fields(Arc<[Nested]>),
    /// It needs a key to be ordered.
    TsVector,
    /// It needs a key for equality too, which ignores weights.
    TsQuery,
}

/// For `jsonb`, and for a row whose fields are not known.
const DEFAULT: Nested = Nested::Text(Derived::Default);

fn element(ty: Type) -> Type {
    ty.base().element().unwrap_or(ty).base()
}

/// Whether values of a type can have texts in them, and no collation of their own.
pub(super) fn has_nested_text(ty: Type) -> bool {
    element(ty).is_row() || matches!(element(ty), Type::Jsonb | Type::TsVector | Type::TsQuery)
}

impl Nested {
    /// `declared` is the collation of the column or attribute that has the type.
    pub(super) fn of_type(ty: Type, declared: Option<Collation>) -> Self {
        match element(ty).attributes() {
            Some(fields) => Self::Fields(
                fields
                    .map(|field| Self::of_type(field.ty, field.collation))
                    .collect(),
            ),
            None if ty.is_collatable() => Self::Text(Derived::of_declared(ty, declared)),
            None if element(ty) == Type::TsVector => Self::TsVector,
            None if element(ty) == Type::TsQuery => Self::TsQuery,
            None if has_nested_text(ty) => DEFAULT,
            None => Self::NoText,
        }
    }

    fn merge(self, other: Self) -> Result<Self> {
        Ok(match (self, other) {
            (Self::Text(a), Self::Text(b)) => Self::Text(a.merge(b)?),
            (Self::Fields(a), Self::Fields(b)) => {
                let pairs = a.iter().cloned().zip(b.iter().cloned());
                Self::Fields(pairs.map(|(a, b)| a.merge(b)).collect::<Result<_>>()?)
            }
            (known @ Self::Fields(_), _) | (known, Self::NoText) | (_, known) => known,
        })
    }

    /// Whether the test holds for a part that is not a row.
    fn any(&self, test: &dyn Fn(&Self) -> bool) -> bool {
        match self {
            Self::Fields(fields) => fields.iter().any(|field| field.any(test)),
            _ => test(self),
        }
    }

    fn is_nondeterministic_text(&self) -> bool {
        matches!(self, Self::Text(derived) if derived.affects_equality())
    }

    /// Whether equal values can have different bytes.
    pub(super) fn affects_equality(&self) -> bool {
        self.any(&|part| part.is_nondeterministic_text() || matches!(part, Self::TsQuery))
    }

    pub(super) fn field_collations(&self) -> Vec<Option<Collation>> {
        let Self::Fields(fields) = self else {
            return Vec::new();
        };
        let declared = fields.iter().map(|field| match field {
            Self::Text(derived) => derived.declared(),
            _ => None,
        });
        declared.collect()
    }

    fn pattern(&self, default: Collation) -> Result<Field> {
        let (ty, value) = match self {
            Self::NoText | Self::TsVector | Self::TsQuery => {
                (Type::Oid, Collation::BYTES.code().into())
            }
            Self::Text(derived) => (Type::Oid, derived.resolve(default)?.code().into()),
            Self::Fields(fields) => {
                let fields = fields.iter().map(|field| field.pattern(default));
                (Type::Record, Datum::Record(fields.collect::<Result<_>>()?))
            }
        };
        let name = Arc::default();
        Ok(Field { name, ty, value })
    }
}

/// Whether the rows of a type have a field that is compared under a nondeterministic collation.
pub fn has_nondeterministic_field(ty: Type) -> bool {
    has_nested_text(ty) && Nested::of_type(ty, None).any(&Nested::is_nondeterministic_text)
}

impl Binder<'_> {
    /// What values of one type have in common. Those that have no nested text are left out.
    pub(super) fn nested_collations<'e>(
        &self,
        values: impl IntoIterator<Item = &'e Expr>,
    ) -> Result<Nested> {
        let mut merged = Nested::NoText;
        if self.casing == Casing::OfDatabase {
            return Ok(merged);
        }
        for value in values.into_iter().filter(|own| has_nested_text(own.ty)) {
            merged = merged.merge(self.collations_in(value)?)?;
        }
        Ok(merged)
    }

    fn collations_in(&self, value: &Expr) -> Result<Nested> {
        if has_collation(value) {
            return self.derive([value]).map(Nested::Text);
        } else if element(value.ty) != Type::Record {
            return Ok(Nested::of_type(value.ty, None));
        }
        let of_column = |id: usize| {
            let position = self.columns.get(id).and_then(|column| column.nested);
            position.map_or(DEFAULT, |position| self.nested_columns[position].clone())
        };
        Ok(match &value.kind {
            ExprKind::Row(_) => {
                let fields = value.args.iter().map(|field| self.collations_in(field));
                Nested::Fields(fields.collect::<Result<_>>()?)
            }
            ExprKind::Column(id) => of_column(*id),
            ExprKind::Subquery(subquery) => of_column(subquery.query.columns[0].id),
            ExprKind::Call(function) if function.routine().is_some() => DEFAULT,
            _ => {
                let rows = value.args.iter().filter(|arg| element(arg.ty).is_row());
                DEFAULT.merge(self.nested_collations(rows)?)?
            }
        })
    }

    /// Whether the order of these values is not that of the bytes in them.
    pub(super) fn needs_nested_keys(&self, values: &[Expr]) -> Result<bool> {
        let default = self.catalog.collation();
        let needs_key = |part: &Nested| match part {
            Nested::Text(own) => !own.resolve(default).is_ok_and(Collation::is_bytewise),
            _ => matches!(part, Nested::TsVector | Nested::TsQuery),
        };
        Ok(self.nested_collations(values)?.any(&needs_key))
    }

    pub(super) fn nested_keys(&self, values: Vec<Expr>) -> Result<Vec<Expr>> {
        let nested = self.nested_collations(&values)?;
        let Field { ty, value, .. } = nested.pattern(self.catalog.collation())?;
        let pattern = Expr::literal(value, ty);
        let key = |value| call(NESTED_KEY, vec![value, pattern.clone()]);
        values.into_iter().map(key).collect()
    }
}
