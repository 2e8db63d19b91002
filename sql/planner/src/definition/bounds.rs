//! The condition that the rows of a partition meet, as a definition over its columns and in the
//! form that PostgreSQL gives it.

use sql_types::{Collation, Datum, DefaultEnv, Error, NO_TYPMOD, Result, Type, quote_ident};

use super::{Piece, Printer, pieces};
use crate::Catalog;
use crate::binder::bind_stored;
use crate::binder::notes::Notes;
use crate::metadata::{IndexKey, IndexValue, Oid, Table};
use crate::objects::{Constant, PartitionBound, RangeLimit};

/// What the condition is for.
#[derive(Clone, Copy, PartialEq)]
pub enum Purpose {
    /// `pg_get_partition_constraintdef`.
    Display,
    /// A check constraint. It leaves out hash bounds, which have a meaning only together with their
    /// table.
    Check,
}

/// One part of a partition key, over the columns of the partition.
#[derive(Clone)]
struct Key {
    pieces: Vec<Piece>,
    ty: Type,
    typmod: i32,
    /// Its `COLLATE` clause.
    collation: Option<Collation>,
}

enum Condition {
    And(Vec<Condition>),
    Or(Vec<Condition>),
    Not(Box<Condition>),
    IsNull(Key),
    IsNotNull(Key),
    Compare(Key, &'static str, Datum),
    In(Key, Vec<Datum>),
    Hash {
        parent: Oid,
        modulus: u64,
        remainder: u64,
        keys: Vec<Key>,
    },
}

/// The bounds of a table and of its ancestors. `None` if they exclude no row.
pub fn of_partition_bounds(
    table: &Table,
    catalog: &dyn Catalog,
    purpose: Purpose,
) -> Result<Option<String>> {
    let objects = catalog.objects();
    let ancestors: Vec<_> = objects.ancestors(table.oid).collect();
    let mut conditions = Vec::new();
    for member in ancestors.into_iter().rev() {
        let Some((oid, bound)) = &objects.options(member).partition_of else {
            continue;
        };
        let parent = catalog
            .relation_by_oid(*oid)
            .ok_or_else(|| Error::internal("a partition has no parent"))?;
        let parts = objects
            .options(*oid)
            .partitioning
            .iter()
            .flat_map(|(_, parts)| parts);
        let mut keys = parts
            .map(|part| Key::new(part, &parent, table, catalog))
            .collect::<Result<Vec<_>>>()?;
        for (part, collation) in &objects.options(*oid).partition_collations {
            keys[*part].collation = Some(*collation);
        }
        match bound {
            PartitionBound::List(values) => conditions.extend(listed(&keys[0], values)),
            PartitionBound::Range(ends) => {
                conditions.extend(keys.iter().cloned().map(Condition::IsNotNull));
                conditions.extend(within(&keys, ends));
            }
            PartitionBound::Hash { .. } if purpose == Purpose::Check => {}
            &PartitionBound::Hash { modulus, remainder } => conditions.push(Condition::Hash {
                parent: *oid,
                modulus,
                remainder,
                keys,
            }),
            PartitionBound::Default => {
                let siblings = objects
                    .partitions(*oid)
                    .filter_map(|sibling| objects.options(sibling).partition_of.as_ref());
                conditions.extend(outside(&keys, siblings.map(|(_, bound)| bound)));
            }
        }
    }
    if conditions.is_empty() {
        return Ok(None);
    }
    let notes = Notes::default();
    Printer::run(&notes, &DefaultEnv, |printer| {
        printer.condition(&Condition::And(conditions), purpose, false)
    })
    .map(Some)
}

impl Key {
    fn new(
        part: &IndexKey,
        parent: &Table,
        partition: &Table,
        catalog: &dyn Catalog,
    ) -> Result<Key> {
        let (pieces, (ty, typmod)) = match &part.value {
            IndexValue::Column(position) => {
                let column = &parent.columns[*position];
                (
                    vec![Piece::Own(*position)],
                    column.ty.base_with(column.typmod),
                )
            }
            IndexValue::Expression(stored) => (
                pieces(stored),
                (bind_stored(stored, parent, None, catalog)?.ty, NO_TYPMOD),
            ),
        };
        let moved = pieces.into_iter().map(|piece| match piece {
            Piece::Own(position) => {
                let own = parent
                    .columns
                    .get(position)
                    .and_then(|column| partition.column(&column.name));
                own.map(Piece::Own).ok_or_else(|| {
                    Error::internal("a partition lacks a column of the partition key")
                })
            }
            // The parentheses that a whole expression can do without may be needed around an
            // operand.
            Piece::Optional(parenthesis) => Ok(Piece::Text(parenthesis.to_string())),
            other => Ok(other),
        });
        Ok(Key {
            pieces: moved.collect::<Result<_>>()?,
            ty,
            typmod,
            collation: None,
        })
    }
}

/// The conjuncts of a list bound.
fn listed(key: &Key, values: &[Constant]) -> Vec<Condition> {
    let present: Vec<_> = values
        .iter()
        .map(|value| value.0.clone())
        .filter(|value| !value.is_null())
        .collect();
    let accepts_null = present.len() < values.len();
    let equals = |value: &Datum| Condition::Compare(key.clone(), "=", value.clone());
    let membership = match present.len() {
        0 => return vec![Condition::IsNull(key.clone())],
        1 => equals(&present[0]),
        // There are no arrays of arrays.
        _ if key.ty.element().is_some() => Condition::Or(present.iter().map(equals).collect()),
        _ => Condition::In(key.clone(), present),
    };
    if accepts_null {
        vec![Condition::Or(vec![
            Condition::IsNull(key.clone()),
            membership,
        ])]
    } else {
        vec![Condition::IsNotNull(key.clone()), membership]
    }
}

/// The conjuncts of a range bound, for keys that are not NULL.
fn within(keys: &[Key], [lower, upper]: &[Vec<RangeLimit>; 2]) -> Vec<Condition> {
    let mut conditions = Vec::new();
    // The leading parts on which both ends agree have only that value. The last part differs,
    // because a range is not empty.
    for ((key, from), to) in keys.iter().zip(lower).zip(upper) {
        match from {
            RangeLimit::Value(value) if from == to => {
                conditions.push(Condition::Compare(key.clone(), "=", value.0.clone()))
            }
            _ => break,
        }
    }
    let shared = conditions.len();
    let above = |next: Option<&RangeLimit>| {
        if matches!(next, None | Some(RangeLimit::Min)) {
            ">="
        } else {
            ">"
        }
    };
    let below = |next: Option<&RangeLimit>| {
        if matches!(next, Some(RangeLimit::Max)) {
            "<="
        } else {
            "<"
        }
    };
    conditions.extend(compare_rows(&keys[shared..], &lower[shared..], above));
    conditions.extend(compare_rows(&keys[shared..], &upper[shared..], below));
    conditions
}

/// Compares keys with one end of a range. `operator` chooses the comparison of a part from the
/// limit after it.
fn compare_rows(
    keys: &[Key],
    limits: &[RangeLimit],
    operator: impl Fn(Option<&RangeLimit>) -> &'static str,
) -> Option<Condition> {
    let values: Vec<_> = limits
        .iter()
        .map_while(|limit| {
            if let RangeLimit::Value(value) = limit {
                Some(&value.0)
            } else {
                None
            }
        })
        .collect();
    let compare =
        |part: usize, symbol| Condition::Compare(keys[part].clone(), symbol, values[part].clone());
    let mut alternatives = Vec::new();
    for part in 0..values.len() {
        let mut conjuncts: Vec<_> = (0..part).map(|earlier| compare(earlier, "=")).collect();
        conjuncts.push(compare(part, operator(limits.get(part + 1))));
        alternatives.push(Condition::And(conjuncts));
    }
    if alternatives.is_empty() {
        None
    } else {
        Some(Condition::Or(alternatives))
    }
}

/// The condition of a default partition: no other partition takes the row.
fn outside<'a>(
    keys: &[Key],
    siblings: impl Iterator<Item = &'a PartitionBound>,
) -> Option<Condition> {
    let mut values = Vec::new();
    let mut ranges = Vec::new();
    for bound in siblings {
        match bound {
            PartitionBound::List(own) => values.extend_from_slice(own),
            PartitionBound::Range(ends) => ranges.push(ends),
            PartitionBound::Default | PartitionBound::Hash { .. } => {}
        }
    }
    values.sort();
    ranges.sort();
    let taken = if !values.is_empty() {
        listed(&keys[0], &values)
    } else if !ranges.is_empty() {
        let alternatives = ranges
            .into_iter()
            .map(|ends| Condition::And(within(keys, ends)));
        keys.iter()
            .cloned()
            .map(Condition::IsNotNull)
            .chain([Condition::Or(alternatives.collect())])
            .collect()
    } else {
        return None;
    };
    Some(Condition::Not(Box::new(Condition::And(taken))))
}

impl Printer<'_> {
    /// `binds_tighter` if the enclosing operator makes parentheses around `AND` and `OR` necessary.
    fn condition(
        &mut self,
        condition: &Condition,
        purpose: Purpose,
        binds_tighter: bool,
    ) -> Result<()> {
        match condition {
            // A range from MINVALUE to MAXVALUE has no comparisons.
            Condition::And(parts) if parts.is_empty() => self.text("true"),
            Condition::And(parts) | Condition::Or(parts) if parts.len() == 1 => {
                self.condition(&parts[0], purpose, binds_tighter)?
            }
            Condition::And(parts) | Condition::Or(parts) => {
                let is_and = matches!(condition, Condition::And(_));
                let parenthesis = |side: char| {
                    if binds_tighter {
                        Piece::Text(side.to_string())
                    } else {
                        Piece::Optional(side)
                    }
                };
                self.pieces.push(parenthesis('('));
                self.list(
                    parts,
                    if is_and { " AND " } else { " OR " },
                    |printer, part| printer.condition(part, purpose, is_and),
                )?;
                self.pieces.push(parenthesis(')'));
            }
            Condition::Hash {
                parent,
                modulus,
                remainder,
                keys,
            } => {
                self.text(format!(
                    "satisfies_hash_partition('{parent}'::oid, {modulus}, {remainder}"
                ));
                for key in keys {
                    self.text(", ");
                    self.pieces.extend_from_slice(&key.pieces);
                }
                self.text(")");
            }
            Condition::Not(inner) => self.parenthesized(|printer| {
                printer.text("NOT ");
                printer.condition(inner, purpose, true)
            })?,
            Condition::IsNull(key) => {
                self.null_test(key, " IS NULL", " IS NOT DISTINCT FROM NULL")?
            }
            Condition::IsNotNull(key) => {
                self.null_test(key, " IS NOT NULL", " IS DISTINCT FROM NULL")?
            }
            Condition::Compare(key, symbol, value) => self.parenthesized(|printer| {
                printer.compared_key(key);
                printer.text(format!(" {symbol} "));
                printer.datum(value.clone(), key.ty, key.typmod);
                if let Some(collation) = key.collation {
                    printer.text(" COLLATE ");
                    printer.pieces.push(match collation.declared_oid() {
                        Some(oid) => Piece::Object(oid),
                        None => Piece::Text(quote_ident(collation.name())),
                    });
                }
                Ok(())
            })?,
            Condition::In(key, values) => {
                self.parenthesized(|printer| printer.membership(key, values, purpose))?
            }
        }
        Ok(())
    }

    fn parenthesized(&mut self, print: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.pieces.push(Piece::Optional('('));
        print(self).map(|()| self.pieces.push(Piece::Optional(')')))
    }

    /// On a composite value, `IS NULL` would test the fields.
    fn null_test(&mut self, key: &Key, of_scalar: &str, of_composite: &str) -> Result<()> {
        self.parenthesized(|printer| {
            printer.pieces.extend_from_slice(&key.pieces);
            printer.text(if !key.ty.is_composite() {
                of_scalar
            } else {
                of_composite
            });
            Ok(())
        })
    }

    /// `varchar` has no operators of its own.
    fn compared_key(&mut self, key: &Key) {
        if key.ty != Type::Varchar {
            return self.pieces.extend_from_slice(&key.pieces);
        }
        self.pieces.push(Piece::Optional('('));
        self.pieces.extend_from_slice(&key.pieces);
        self.pieces.push(Piece::Optional(')'));
        self.text("::text");
    }

    /// PostgreSQL folds the array into a constant before it stores a constraint.
    fn membership(&mut self, key: &Key, values: &[Datum], purpose: Purpose) -> Result<()> {
        self.compared_key(key);
        self.text(" = ANY (");
        if purpose == Purpose::Check {
            self.datum(Datum::Array(values.into()), key.ty.array()?, key.typmod);
        } else {
            self.text("ARRAY[");
            self.list(values, ", ", |printer, value| {
                printer.datum(value.clone(), key.ty, key.typmod);
                Ok(())
            })?;
            self.text("]");
        }
        self.text(")");
        Ok(())
    }
}
