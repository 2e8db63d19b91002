//! Finds the columns of a COPY in a file's schema, by name.

use std::collections::HashMap;
use std::sync::Arc;

use parquet::basic::Type as Physical;
use parquet::schema::types::{ColumnDescPtr, ColumnDescriptor, ColumnPath, Type as Node};
use sql_types::{CastContext, Error, Result, Type, can_cast, sqlstate};

use super::thrift::Struct;
use super::{DECIMAL_DIGITS_MAX, damaged};
use crate::copy::extra_data;

// The fields of `SchemaElement`.
const PHYSICAL_TYPE: usize = 1;
const TYPE_LENGTH: usize = 2;
const REPETITION: usize = 3;
const NAME: usize = 4;
const CHILDREN: usize = 5;
const CONVERTED_TYPE: usize = 6;
const SCALE: usize = 7;
const LOGICAL_TYPE: usize = 10;

const OPTIONAL: Option<i64> = Some(1);
const REPEATED: Option<i64> = Some(2);
/// The value of `ConvertedType`, and the field of `LogicalType`.
const LIST: usize = 3;
/// A list is a group, a repeated group and an element.
const LIST_DEPTH_MAX: usize = 3;

/// What the stored values of a column mean.
#[derive(Clone, Copy)]
pub(super) enum Meaning {
    Plain,
    Unsigned,
    /// With the scale.
    Decimal(usize),
    /// A time or timestamp, with the nanoseconds per unit.
    Clock(i128),
}

/// A column of the file, and how it becomes a column of the table.
pub(super) struct Source {
    /// The position among the column chunks of a row group.
    pub(super) position: usize,
    pub(super) descriptor: ColumnDescPtr,
    /// For a list, the definition level of an empty one.
    pub(super) empty_level: Option<i16>,
    pub(super) meaning: Meaning,
    /// The types of a value or list element, in the file and in the table. Strings are `unknown`,
    /// and are parsed like literals.
    pub(super) ty: Type,
    pub(super) target: Type,
}

/// `elements` is the schema's tree in depth-first order.
pub(super) fn sources(
    mut elements: &[u8],
    columns: &[(String, Type)],
    ignores_extra: bool,
) -> Result<Vec<Source>> {
    let wanted: HashMap<_, _> = columns
        .iter()
        .enumerate()
        .map(|(index, (name, _))| (name.as_bytes(), index))
        .collect();
    let mut found = Vec::from_iter(columns.iter().map(|_| None));
    let mut leaves = 0;
    let mut first_extra = None;
    Struct::read(&mut elements)?;
    while !elements.is_empty() {
        let position = leaves;
        let mut path = Vec::new();
        let mut pending = 1usize;
        while pending > 0 {
            let element = Struct::read(&mut elements)?;
            let children = element
                .integer(CHILDREN)
                .map_or(Ok(0), |_| element.number::<u32>(CHILDREN))?;
            pending = pending - 1 + children as usize;
            leaves += usize::from(children == 0 && element.integer(PHYSICAL_TYPE).is_some());
            path.extend((path.len() <= LIST_DEPTH_MAX).then_some(element));
        }
        let own_name = path[0]
            .bytes(NAME)
            .ok_or_else(|| damaged("a column has no name"))?;
        let Some(&index) = wanted.get(own_name) else {
            first_extra.get_or_insert_with(|| String::from_utf8_lossy(own_name).into_owned());
            continue;
        };
        let (name, ty) = &columns[index];
        if found[index]
            .replace(source(&path, position, name, *ty)?)
            .is_some()
        {
            return Err(Error::new(
                sqlstate::AMBIGUOUS_COLUMN,
                format!("the Parquet file has two columns named \"{name}\""),
            ));
        }
    }
    let missing = |name| {
        Error::new(
            sqlstate::UNDEFINED_COLUMN,
            format!("the Parquet file has no column \"{name}\""),
        )
        .with_hint("List the columns to load after the table's name.")
    };
    let sources = found
        .into_iter()
        .zip(columns)
        .map(|(source, (name, _))| source.ok_or_else(|| missing(name)))
        .collect::<Result<_>>()?;
    match first_extra {
        Some(name) if !ignores_extra => Err(extra_data(format!(
            "Parquet column {name:?} is not among the copied columns"
        ))),
        _ => Ok(sources),
    }
}

fn source(path: &[Struct], position: usize, name: &str, column: Type) -> Result<Source> {
    let is_optional = |element: &Struct| i16::from(element.integer(REPETITION) == OPTIONAL);
    let is_repeated = |element: &Struct| element.integer(REPETITION) == REPEATED;
    let is_list = path[0].integer(CONVERTED_TYPE) == Some(LIST as i64)
        || matches!(path[0].child(LOGICAL_TYPE)?.variant()?, Some((LIST, _)));
    let is_list = is_list && !is_repeated(&path[0]) && path[0].integer(CHILDREN) == Some(1);
    let (leaf, empty_level) = match path {
        [leaf] => (leaf, is_repeated(leaf).then_some(0)),
        [list, leaf] if is_list && is_repeated(leaf) => (leaf, Some(is_optional(list))),
        [list, group, leaf] if is_list && is_repeated(group) && !is_repeated(leaf) => {
            (leaf, Some(is_optional(list)))
        }
        _ => {
            return Err(Error::unsupported(format_args!(
                "the struct, map or nested list in Parquet column \"{name}\""
            )));
        }
    };
    let physical = *Physical::VARIANTS
        .get(leaf.number::<usize>(PHYSICAL_TYPE)?)
        .ok_or_else(|| damaged("a column has an unknown type"))?;
    let length = if physical == Physical::FIXED_LEN_BYTE_ARRAY {
        leaf.number::<i32>(TYPE_LENGTH)?
    } else {
        -1
    };
    let node = Node::primitive_type_builder(name, physical)
        .with_length(length)
        .build()
        .map_err(damaged)?;
    let levels = empty_level.map_or(0, |level| level + 1) + is_optional(leaf);
    let descriptor = ColumnDescriptor::new(
        Arc::new(node),
        levels,
        empty_level.is_some().into(),
        ColumnPath::from(name),
    );
    let target = if let (Type::Array(element), Some(_)) = (column, empty_level) {
        element.base()
    } else {
        column
    };
    let typed = value_type(leaf, physical, length, target)?;
    let (ty, meaning) = typed
        .ok_or_else(|| Error::unsupported(format_args!("the type of Parquet column \"{name}\"")))?;
    let is_misshapen = empty_level.is_some() && !matches!(column, Type::Array(_));
    if is_misshapen || (ty != Type::Unknown && !can_cast(ty, target, CastContext::Assignment)) {
        let ty = format!(
            "{}{}",
            if ty == Type::Unknown { Type::Text } else { ty },
            if empty_level.is_some() { "[]" } else { "" }
        );
        return Err(Error::new(
            sqlstate::DATATYPE_MISMATCH,
            format!("column \"{name}\" is of type {column} but the Parquet column is of type {ty}"),
        ));
    }
    Ok(Source {
        position,
        descriptor: Arc::new(descriptor),
        empty_level,
        meaning,
        ty,
        target,
    })
}

/// A `LogicalType`, or the older `ConvertedType` that stands for it.
enum Annotation {
    None,
    Text,
    Decimal(i32),
    Date,
    /// With the field of `TimeUnit`.
    Time(usize),
    Timestamp(usize, Type),
    Unsigned,
    Uuid,
    Interval,
    /// A column that holds only NULLs.
    Null,
    Other,
}

fn annotation(leaf: &Struct) -> Result<Annotation> {
    let unit =
        |clock: &Struct| Result::<_>::Ok(clock.child(2)?.variant()?.map_or(0, |(unit, _)| unit));
    Ok(
        match (
            leaf.child(LOGICAL_TYPE)?.variant()?,
            leaf.integer(CONVERTED_TYPE),
        ) {
            (Some((1 | 4 | 12, _)), _) | (None, Some(0 | 4 | 19)) => Annotation::Text,
            (Some((5, decimal)), _) => Annotation::Decimal(decimal.number(1)?),
            (None, Some(5)) => Annotation::Decimal(leaf.number(SCALE).unwrap_or(0)),
            (Some((6, _)), _) | (None, Some(6)) => Annotation::Date,
            (Some((7, time)), _) => Annotation::Time(unit(&time)?),
            (None, Some(converted @ (7 | 8))) => Annotation::Time(converted as usize - 6),
            (Some((8, own)), _) => Annotation::Timestamp(
                unit(&own)?,
                if own.integer(1) == Some(1) {
                    Type::TimestampTz
                } else {
                    Type::Timestamp
                },
            ),
            (None, Some(converted @ (9 | 10))) => {
                Annotation::Timestamp(converted as usize - 8, Type::TimestampTz)
            }
            (Some((10, integer)), _) if integer.integer(2) == Some(0) => Annotation::Unsigned,
            (None, Some(11..=14)) => Annotation::Unsigned,
            (Some((10, _)), _) | (None, None | Some(15..=18)) => Annotation::None,
            (_, Some(21)) => Annotation::Interval,
            (Some((11, _)), _) => Annotation::Null,
            (Some((14, _)), _) => Annotation::Uuid,
            _ => Annotation::Other,
        },
    )
}

fn value_type(
    leaf: &Struct,
    physical: Physical,
    length: i32,
    target: Type,
) -> Result<Option<(Type, Meaning)>> {
    use Physical::{BOOLEAN, BYTE_ARRAY, DOUBLE, FIXED_LEN_BYTE_ARRAY, FLOAT, INT32, INT64, INT96};
    let clock = |unit: usize| Meaning::Clock([1_000_000, 1000, 1][unit - 1]);
    Ok(Some(match (annotation(leaf)?, physical) {
        (Annotation::None, BOOLEAN) => (Type::Bool, Meaning::Plain),
        (Annotation::None, INT32) => (Type::Int4, Meaning::Plain),
        (Annotation::None, INT64) => (Type::Int8, Meaning::Plain),
        (Annotation::None, FLOAT) => (Type::Float4, Meaning::Plain),
        (Annotation::None, DOUBLE) => (Type::Float8, Meaning::Plain),
        (Annotation::None, INT96) => (
            if target == Type::TimestampTz {
                target
            } else {
                Type::Timestamp
            },
            Meaning::Clock(1),
        ),
        (Annotation::None, _) if target == Type::Bytea => (target, Meaning::Plain),
        (Annotation::None, _) | (Annotation::Text, BYTE_ARRAY) | (Annotation::Null, _) => {
            (Type::Unknown, Meaning::Plain)
        }
        (Annotation::Unsigned, INT32) => (Type::Int8, Meaning::Unsigned),
        (Annotation::Unsigned, INT64) => (Type::Numeric, Meaning::Unsigned),
        (
            Annotation::Decimal(scale @ 0..=DECIMAL_DIGITS_MAX),
            INT32 | INT64 | BYTE_ARRAY | FIXED_LEN_BYTE_ARRAY,
        ) if length <= 16 => (Type::Numeric, Meaning::Decimal(scale as usize)),
        (Annotation::Date, INT32) => (Type::Date, Meaning::Plain),
        (Annotation::Time(unit @ 1..=3), INT32 | INT64) => (Type::Time, clock(unit)),
        (Annotation::Timestamp(unit @ 1..=3, ty), INT64) => (ty, clock(unit)),
        (Annotation::Uuid, FIXED_LEN_BYTE_ARRAY) if length == 16 => (Type::Uuid, Meaning::Plain),
        (Annotation::Interval, FIXED_LEN_BYTE_ARRAY) if length == 12 => {
            (Type::Interval, Meaning::Plain)
        }
        _ => return Ok(None),
    }))
}
