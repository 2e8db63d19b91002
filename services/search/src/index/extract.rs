//! Validates a hash or a JSON document, and encodes its indexed values as cells. A field of a JSON
//! document may have several values.
//!
//! | Field | Cell |
//! | --- | --- |
//! | TAG | A list of the values as written |
//! | TEXT | The [analyzed form](crate::text) |
//! | NUMERIC, GEO | One or two `f64` per value |
//! | GEOSHAPE | A list of rings |
//! | VECTOR | Empty; the field's index refers to the vectors |

use super::documents::{Document, items, push_cell};
use super::vectors::NewVector;
use crate::args::{at_most, parse_number, quoted};
use crate::geo::Point;
use crate::limits::{COMPONENTS_MAX, DOCUMENT_BYTES_MAX, VECTORS_MAX};
use crate::query::row::Cell;
use crate::schema::{Field, Kind};
use crate::shape::Shape;
use crate::source::{JsonFormat, Stored};
use crate::text::{self, EMPTY_TEXT, VALUE_BREAK};
use crate::vector::VectorOptions;
use crate::{Hash, JsonKind, JsonValue, Schema};
use store::{Error, Result};
use twox_hash::XxHash3_64;

/// What a document has besides its cells.
pub(super) struct Extracted {
    pub(super) partition: u8,
    /// One entry per VECTOR field that is present.
    pub(super) vectors: Vec<NewVector>,
    pub(super) expires_at: u64,
    pub(super) length: u32,
}

/// Positions of the optional cells, after those of the fields.
pub(crate) const SCORE_CELL: usize = 0;
pub(crate) const PAYLOAD_CELL: usize = 1;
/// For each long TEXT field, its position, the digest of its values and its number of terms.
const DIGESTS_CELL: usize = 2;
const DIGEST_ENTRY_BYTES: usize = 13;
/// Shorter text is analyzed again on every write.
const DIGESTED_BYTES_MIN: usize = 512;
const HEADER_BYTES: usize = size_of::<u32>();

/// Appends the cells of the key and of each field. `old` is the key's document before the change.
pub(super) fn read(
    schema: &Schema,
    key: &[u8],
    stored: &Stored<'_, impl Hash>,
    old: Option<&Document>,
    cells: &mut Vec<u8>,
) -> Result<Extracted> {
    let (partition, expires_at) = match stored {
        Stored::Hash(hash) => (hash.partition(), hash.expires_at()),
        Stored::Json(json) => (json.partition(), json.expires_at()),
    };
    let mut extracted = Extracted {
        partition,
        vectors: Vec::new(),
        expires_at: expires_at.unwrap_or(u64::MAX),
        length: 0,
    };
    let mut bytes = 0;
    let mut components_left = COMPONENTS_MAX;
    let mut digests = Vec::new();
    charge(&mut bytes, key.len())?;
    push_cell(cells, Some(key));
    for (position, field) in schema.fields.iter().enumerate() {
        let start = cells.len();
        push_cell(cells, None);
        charge(&mut bytes, HEADER_BYTES)?;
        let mut writer = CellWriter {
            field,
            cells,
            bytes: &mut bytes,
            values: 0,
            components: Vec::new(),
            components_left,
            scale: None,
        };
        let written = match stored {
            Stored::Hash(hash) => {
                hash.field(field.identifier.as_bytes())
                    .map_or(Ok(()), |(value, expires_at)| {
                        extracted.expires_at =
                            extracted.expires_at.min(expires_at.unwrap_or(u64::MAX));
                        writer.push_text(value)
                    })
            }
            Stored::Json(json) => json.select(&field.identifier, &mut |value| {
                writer.push_json(value, true)
            }),
        };
        written.map_err(|error| {
            Error::syntax(format!(
                "field {}: {}",
                quoted(&field.identifier),
                error.message
            ))
        })?;
        let CellWriter {
            values: 1..,
            components,
            scale,
            ..
        } = writer
        else {
            continue;
        };
        match field.kind {
            Kind::Text => {
                extracted.length += analyze(
                    schema,
                    position,
                    old,
                    (cells, start + HEADER_BYTES),
                    &mut digests,
                )
            }
            Kind::Vector(_) => {
                components_left = components_left.saturating_sub(components.len());
                extracted.vectors.push(NewVector { components, scale });
            }
            _ => {}
        }
        let (header, cell) = cells[start..].split_at_mut(HEADER_BYTES);
        header.copy_from_slice(&(cell.len() as u32).to_le_bytes());
    }
    if let Stored::Hash(hash) = stored {
        let others = schema
            .identifiers()
            .skip(schema.fields.len())
            .filter_map(|name| hash.field(name.as_bytes())?.1);
        extracted.expires_at = others.fold(extracted.expires_at, u64::min);
    }
    let value = |field: &Option<String>| {
        field.as_ref().map_or(Ok(Cell::Missing), |field| {
            stored.value(field, JsonFormat::First)
        })
    };
    let score = value(&schema.score_field)?.number().map(f64::to_le_bytes);
    let payload = value(&schema.payload_field)?;
    let payload = payload.text();
    charge(
        &mut bytes,
        payload.as_ref().map_or(0, |payload| payload.len()),
    )?;
    let optional = [
        score.as_ref().map(|score| &score[..]),
        payload.as_deref(),
        Some(&*digests).filter(|digests| !digests.is_empty()),
    ];
    let count = optional
        .iter()
        .rposition(Option::is_some)
        .map_or(0, |last| last + 1);
    optional[..count]
        .iter()
        .for_each(|cell| push_cell(cells, *cell));
    Ok(extracted)
}

/// Replaces the values of a TEXT field, from `start` on, with their analyzed form. Returns how many
/// terms count for the document's length.
fn analyze(
    schema: &Schema,
    position: usize,
    old: Option<&Document>,
    (cells, start): (&mut Vec<u8>, usize),
    digests: &mut Vec<u8>,
) -> u32 {
    let field = &schema.fields[position];
    let values = cells.split_off(start);
    let label = (values.len() >= DIGESTED_BYTES_MIN).then(|| {
        [
            &[position as u8][..],
            &XxHash3_64::oneshot(&values).to_le_bytes(),
        ]
        .concat()
    });
    let unchanged = old.zip(label.as_ref()).and_then(|(old, label)| {
        let mut entries = old
            .value(schema.fields.len() + DIGESTS_CELL)?
            .chunks(DIGEST_ENTRY_BYTES);
        Some((
            old.value(position)?,
            u32::from_le_bytes(
                *entries
                    .find(|entry| entry.starts_with(label))?
                    .last_chunk()?,
            ),
        ))
    });
    let length = if let Some((analyzed, length)) = unchanged {
        cells.extend_from_slice(analyzed);
        length
    } else {
        for (nth, value) in items(&values).enumerate() {
            cells.extend(VALUE_BREAK.iter().filter(|_| nth > 0).chain(b" "));
            if value.is_empty() && field.has("INDEXEMPTY") {
                cells.extend(EMPTY_TEXT.iter().chain(b" "));
            }
            schema.analyzer.analyze(value, false, cells);
        }
        if field.has("NOINDEX") {
            0
        } else {
            text::terms(&cells[start..]).count() as u32
        }
    };
    digests.extend(
        label
            .into_iter()
            .flat_map(|label| label.into_iter().chain(length.to_le_bytes())),
    );
    length
}

fn charge(total: &mut usize, bytes: usize) -> Result<()> {
    *total += bytes;
    at_most(*total, DOCUMENT_BYTES_MAX, "indexed bytes in one document")
}

/// Visits the terms in the cell of a TAG or TEXT field.
pub(crate) fn each_term(kind: Kind, cell: &[u8], mut visit: impl FnMut(&[u8])) {
    match kind {
        Kind::Tag(options) => items(cell)
            .flat_map(|value| options.split(value))
            .for_each(|tag| visit(&tag)),
        _ => text::terms(cell).for_each(visit),
    }
}

/// Appends the values of one field.
struct CellWriter<'a> {
    field: &'a Field,
    cells: &'a mut Vec<u8>,
    /// The size of the document's indexed values as written.
    bytes: &'a mut usize,
    values: usize,
    components: Vec<f32>,
    components_left: usize,
    scale: Option<f32>,
}

impl CellWriter<'_> {
    fn push_text(&mut self, value: &[u8]) -> Result<()> {
        match self.field.kind {
            Kind::Tag(_) | Kind::Text => {
                self.count(value.len())?;
                push_cell(self.cells, Some(value));
            }
            Kind::Shape { .. } if self.values > 0 => {
                return Err(Error::syntax("more than one shape"));
            }
            Kind::Shape { is_spherical } => {
                self.count(value.len())?;
                Shape::parse(value, is_spherical)?.encode(self.cells);
            }
            Kind::Numeric => {
                self.push_number(parse_number(value).ok_or_else(|| Error::syntax("not a number"))?)?
            }
            Kind::Geo => {
                self.count(size_of::<Point>())?;
                self.cells.extend(
                    Point::parse(value)
                        .ok_or_else(|| Error::syntax("not a valid 'longitude,latitude'"))?
                        .encode(),
                );
            }
            Kind::Vector(options) => {
                self.count(0)?;
                let (components, scale) = options.decode(value)?;
                self.components = components.into();
                self.scale = scale;
            }
        }
        Ok(())
    }

    fn push_number(&mut self, number: f64) -> Result<()> {
        self.count(size_of::<f64>())
            .map(|()| self.cells.extend(number.to_le_bytes()))
    }

    /// `is_match` is false for an element of a matched array.
    fn push_json(&mut self, value: &dyn JsonValue, is_match: bool) -> Result<()> {
        match (self.field.kind, value.kind()) {
            (_, JsonKind::Null) => Ok(()),
            (Kind::Vector(options), JsonKind::Array) => self.push_json_vector(value, options),
            (_, JsonKind::Array) if is_match => {
                value.each(&mut |element| self.push_json(element, false))
            }
            (
                Kind::Tag(_) | Kind::Text | Kind::Geo | Kind::Shape { .. },
                JsonKind::String(text),
            ) => self.push_text(text),
            (Kind::Tag(_), JsonKind::Bool(flag)) => {
                self.push_text(if flag { b"true" } else { b"false" })
            }
            (Kind::Numeric, JsonKind::Number(number)) => self.push_number(number),
            (Kind::Tag(_), _) => Err(Error::syntax("not a string or a boolean")),
            (Kind::Text | Kind::Geo | Kind::Shape { .. }, _) => Err(Error::syntax("not a string")),
            (Kind::Numeric, _) => Err(Error::syntax("not a number")),
            (Kind::Vector(_), _) => Err(Error::syntax("not an array of numbers")),
        }
    }

    fn push_json_vector(&mut self, array: &dyn JsonValue, options: VectorOptions) -> Result<()> {
        let end = self.components.len() + options.dimensions;
        let invalid = || Error::syntax(format!("not an array of {} numbers", options.dimensions));
        self.components.reserve(options.dimensions);
        array.each(&mut |element| {
            let (JsonKind::Number(number), true) = (element.kind(), self.components.len() < end)
            else {
                return Err(invalid());
            };
            self.components.push(number as f32);
            Ok(())
        })?;
        // An empty array counts as missing.
        if self.components.len() + options.dimensions == end {
            return Ok(());
        }
        self.count(0)?;
        at_most(self.values, VECTORS_MAX, "vectors")?;
        at_most(
            COMPONENTS_MAX - self.components_left + end,
            COMPONENTS_MAX,
            "components in the vectors of one document",
        )?;
        options
            .normalize(
                self.components
                    .get_mut(end - options.dimensions..end)
                    .ok_or_else(invalid)?,
            )
            .map(drop)
    }

    /// Counts a value. Each after the first also pays for its header, so that empty ones are
    /// limited too.
    fn count(&mut self, bytes: usize) -> Result<()> {
        self.values += 1;
        charge(
            self.bytes,
            bytes + if self.values > 1 { size_of::<u32>() } else { 0 },
        )
    }
}
