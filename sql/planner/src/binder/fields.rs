//! Reads and assigns the fields of rows and the elements of arrays and JSON documents.

use sql_syntax::ast::{self, Node as Ast};
use sql_types::{Datum, Error, NO_TYPMOD, Result, Type, resolve_function, sqlstate};

use super::Binder;
use super::scope::Item;
use crate::{Expr, ExprKind};

/// A call of a built-in function whose result type only the binder knows.
pub(super) fn typed_call(name: &str, args: Vec<Expr>, ty: Type) -> Result<Expr> {
    let mut function = resolve_function(name, &super::coerce::types_of(&args))?;
    function.ret = ty;
    Ok(Expr::new(ExprKind::Call(function), args, ty))
}

/// The fields of a row whose type is known.
pub(super) fn fields_of(row: &Expr) -> Result<Vec<Item>> {
    match (&row.kind, row.ty.attributes()) {
        (ExprKind::Row(names), _) => {
            let names = names
                .iter()
                .map(ToString::to_string)
                .chain((1..).map(|number| format!("f{number}")));
            Ok(names
                .zip(&row.args)
                .map(|(name, value)| Item::new(name, value.clone()))
                .collect())
        }
        (_, Some(attributes)) => {
            let field = |(position, attribute): (i32, sql_types::Attribute)| {
                Ok(Item::new(
                    &*attribute.name,
                    typed_call(
                        "record_field",
                        vec![row.clone(), Expr::literal(position, Type::Int4)],
                        attribute.ty.base(),
                    )?,
                ))
            };
            (0..).zip(attributes).map(field).collect()
        }
        _ if row.ty == Type::Record => Err(Error::new(
            sqlstate::WRONG_OBJECT_TYPE,
            "record type has not been registered",
        )),
        _ => Err(Error::new(
            sqlstate::WRONG_OBJECT_TYPE,
            format!("type {} is not composite", row.ty),
        )),
    }
}

pub(super) fn field(row: &Expr, name: &str) -> Result<Expr> {
    let missing = || {
        Error::new(
            sqlstate::UNDEFINED_COLUMN,
            format!("column \"{name}\" not found in data type {}", row.ty),
        )
    };
    match row
        .ty
        .attributes()
        .filter(|_| !matches!(row.kind, ExprKind::Row(_)))
    {
        Some(attributes) => {
            let (position, attribute) = (0..)
                .zip(attributes)
                .find(|(_, attribute)| *attribute.name == *name)
                .ok_or_else(missing)?;
            typed_call(
                "record_field",
                vec![row.clone(), Expr::literal(position, Type::Int4)],
                attribute.ty.base(),
            )
        }
        None if row.ty == Type::Record && !matches!(row.kind, ExprKind::Row(_)) => Err(missing()),
        None => fields_of(row)?
            .into_iter()
            .find(|item| item.name == name)
            .map(|item| item.expr)
            .ok_or_else(missing),
    }
}

/// The subscripts at the start of a chain, and the rest.
fn leading_subscripts(chain: &[Ast]) -> (Vec<&ast::AIndices>, &[Ast]) {
    let subscripts: Vec<_> = chain
        .iter()
        .map_while(|step| {
            if let Ast::AIndices(subscript) = step {
                Some(&**subscript)
            } else {
                None
            }
        })
        .collect();
    let rest = &chain[subscripts.len()..];
    (subscripts, rest)
}

impl Binder<'_> {
    pub(super) fn follow(&mut self, value: Expr, chain: &[Ast]) -> Result<Expr> {
        let (value, rest) = match (leading_subscripts(chain), chain) {
            (_, []) => return Ok(value),
            (_, [Ast::String(name), rest @ ..]) => (field(&value, name)?, rest),
            ((subscripts, _), [_, rest @ ..])
                if value.ty == Type::Hstore && !subscripts.is_empty() =>
            {
                let key = self.json_subscript(subscripts[0])?;
                (self.binary("->", value, key)?, rest)
            }
            ((subscripts, _), [_, rest @ ..])
                if value.ty == Type::Jsonb && !subscripts.is_empty() =>
            {
                let args = vec![value, self.json_subscript(subscripts[0])?];
                (self.call("array_subscript", args)?, rest)
            }
            ((subscripts, rest), _)
                if value.ty == Type::Name && subscripts.len() == 1 && !subscripts[0].is_slice =>
            {
                let (bounds, _) = self.array_subscripts(Type::Int2Vector, &subscripts)?;
                (
                    self.call("name_subscript", [vec![value], bounds].concat())?,
                    rest,
                )
            }
            ((subscripts, rest), _)
                if matches!(value.ty, Type::Point | Type::Box)
                    && subscripts.len() == 1
                    && !subscripts[0].is_slice =>
            {
                let (bounds, _) = self.array_subscripts(Type::Int2Vector, &subscripts)?;
                (
                    self.call("array_subscript", [vec![value], bounds].concat())?,
                    rest,
                )
            }
            ((subscripts, rest), _) if !subscripts.is_empty() => {
                let (bounds, is_slice) = self.array_subscripts(value.ty, &subscripts)?;
                (
                    self.call(
                        if is_slice {
                            "array_slice"
                        } else {
                            "array_subscript"
                        },
                        [vec![value], bounds].concat(),
                    )?,
                    rest,
                )
            }
            _ => {
                return Err(Error::unsupported(
                    "row expansion via \"*\" in this position",
                ));
            }
        };
        self.nested(|binder| binder.follow(value, rest))
    }

    fn json_subscript(&mut self, subscript: &ast::AIndices) -> Result<Expr> {
        let key = subscript
            .uidx
            .given()
            .filter(|_| !subscript.is_slice)
            .map(|key| self.expr(key))
            .transpose()?;
        let key = key.filter(|key| {
            key.ty == Type::Unknown
                || key.ty.is_string()
                || matches!(key.ty, Type::Int2 | Type::Int4)
        });
        key.ok_or_else(|| {
            Error::new(
                sqlstate::DATATYPE_MISMATCH,
                "a jsonb subscript must be one text or integer",
            )
        })
    }

    /// One value for each dimension, or two if any of them is a slice.
    fn array_subscripts(
        &mut self,
        ty: Type,
        subscripts: &[&ast::AIndices],
    ) -> Result<(Vec<Expr>, bool)> {
        if ty.element().is_none() {
            return Err(Error::new(
                sqlstate::DATATYPE_MISMATCH,
                format!("cannot subscript type {ty} because it does not support subscripting"),
            ));
        } else if subscripts.len() > 6 {
            return Err(Error::new(
                sqlstate::PROGRAM_LIMIT_EXCEEDED,
                "number of array dimensions exceeds the maximum allowed (6)",
            ));
        }
        let mut bounds = Vec::new();
        let is_slice = subscripts.iter().any(|subscript| subscript.is_slice);
        for subscript in subscripts {
            let ends = [
                (
                    &subscript.lidx,
                    if subscript.is_slice { i32::MIN } else { 1 },
                ),
                (&subscript.uidx, i32::MAX),
            ];
            for (bound, default) in ends.into_iter().skip(usize::from(!is_slice)) {
                bounds.push(match bound.given() {
                    Some(bound) => self
                        .expr(bound)
                        .and_then(|bound| self.require(bound, Type::Int4, "an array subscript"))?,
                    None => Expr::literal(default, Type::Int4),
                });
            }
        }
        Ok((bounds, is_slice))
    }

    /// The value of `old`, which is declared with this type, after `value` is assigned to the part
    /// that `chain` names.
    pub(super) fn assign_part(
        &mut self,
        old: Expr,
        (ty, typmod): (Type, i32),
        chain: &[Ast],
        value: Expr,
        name: &str,
    ) -> Result<Expr> {
        let (base, typmod) = ty.base_with(typmod);
        match (leading_subscripts(chain), chain) {
            (_, []) => self.assign(value, ty, typmod, Some(name)),
            (_, [Ast::String(name), rest @ ..]) => {
                let not_composite = || {
                    Error::new(
                        sqlstate::DATATYPE_MISMATCH,
                        format!("cannot assign to field \"{name}\" of type {ty}"),
                    )
                };
                let attributes = base.attributes().ok_or_else(not_composite)?;
                let part = field(&old, name)?;
                let mut values = Vec::new();
                let mut new = Some((part, value));
                for (item, attribute) in fields_of(&old)?.into_iter().zip(attributes) {
                    values.push(match new.take_if(|_| *attribute.name == **name) {
                        Some((part, value)) => self.nested(|binder| {
                            binder.assign_part(
                                part,
                                (attribute.ty, attribute.typmod),
                                rest,
                                value,
                                name,
                            )
                        })?,
                        None => self.copy(&item.expr)?,
                    });
                }
                Ok(Expr::new(
                    ExprKind::Row(
                        base.attributes()
                            .into_iter()
                            .flatten()
                            .map(|field| field.name)
                            .collect(),
                    ),
                    values,
                    base,
                ))
            }
            ((subscripts, []), _) if base == Type::Hstore && subscripts.len() == 1 => {
                let key = self.json_subscript(subscripts[0])?;
                let key = self.assign(key, Type::Text, NO_TYPMOD, Some(name))?;
                let value = self.assign(value, Type::Text, NO_TYPMOD, Some(name))?;
                self.call("hstore_assign", vec![old, key, value])
            }
            ((subscripts, []), _) if base == Type::Jsonb => {
                let mut args = vec![old, self.assign(value, Type::Jsonb, NO_TYPMOD, Some(name))?];
                for subscript in subscripts {
                    args.push(self.json_subscript(subscript)?);
                }
                self.call("jsonb_assign", args)
            }
            ((subscripts, rest), _) if !subscripts.is_empty() => {
                let (bounds, is_slice) = self.array_subscripts(base, &subscripts)?;
                let part_type = if is_slice {
                    base
                } else {
                    base.element().unwrap_or(base)
                };
                let part = match rest {
                    [] => Expr::literal(Datum::Null, part_type),
                    _ => self
                        .copy(&old)
                        .and_then(|old| self.follow(old, &chain[..subscripts.len()]))?,
                };
                let value = self.nested(|binder| {
                    binder.assign_part(part, (part_type, typmod), rest, value, name)
                })?;
                self.call(
                    if is_slice {
                        "array_assign_slice"
                    } else {
                        "array_assign"
                    },
                    [vec![old, value], bounds].concat(),
                )
            }
            _ => Err(Error::unsupported(
                "row expansion via \"*\" in this position",
            )),
        }
    }

    /// The items of `(row).*`, each with syntax that selects it. `None` for any other expression.
    pub(super) fn expanded_row(&mut self, expr: &Ast) -> Result<Option<Vec<(Ast, Item)>>> {
        let Ast::AIndirection(access) = expr else {
            return Ok(None);
        };
        let Some((Ast::Star, chain)) = access.indirection.split_last() else {
            return Ok(None);
        };
        let row = self
            .expr(&access.arg)
            .and_then(|value| self.follow(value, chain))?;
        let items = fields_of(&row)?.into_iter().map(|item| {
            let indirection = [chain, &[Ast::String(item.name.clone())]].concat();
            self.copy(&item.expr).map(|_| {
                (
                    Ast::AIndirection(Box::new(ast::AIndirection {
                        arg: access.arg.clone(),
                        indirection,
                    })),
                    item,
                )
            })
        });
        items.collect::<Result<_>>().map(Some)
    }
}
