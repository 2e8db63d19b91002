//! Validates a hash or a JSON document, and encodes its indexed values as cells. A field of a JSON document may have several values.
//!
//! | Field | Cell |
//! | --- | --- |
//! | TAG | A list of the values as written |
//! | TEXT | The [analyzed form](crate::text) |
//! | NUMERIC, GEO | One or two `f64` per value |
//! | VECTOR | Empty; the field's index refers to the vectors |

use super::documents::{items, push_cell};
use super::vectors::NewVector;
use crate::args::{at_most, parse_number, quoted};
use crate::geo::Point;
use crate::limits::{DOCUMENT_BYTES_MAX, VECTORS_MAX};
use crate::schema::{Field, Kind};
use crate::source::Stored;
use crate::text::{self, EMPTY_TEXT, VALUE_BREAK};
use crate::vector::VectorOptions;
use crate::{Hash, JsonKind, JsonValue, Schema};
use store::{Error, Result};

/// What a document has besides its cells.
pub(super) struct Extracted {
    pub(super) partition: u8,
    /// One entry per VECTOR field that is present.
    pub(super) vectors: Vec<NewVector>,
    pub(super) expires_at: u64,
    pub(super) length: u32,
}

/// Appends the cells of the key and of each field.
pub(super) fn read(schema: &Schema, key: &[u8], stored: &Stored<'_, impl Hash>, cells: &mut Vec<u8>) -> Result<Extracted> {
    const HEADER_BYTES: usize = size_of::<u32>();
    let (partition, expires_at) = match stored {
        Stored::Hash(hash) => (hash.partition(), hash.expires_at()),
        Stored::Json(json) => (json.partition(), json.expires_at()),
    };
    let mut extracted = Extracted { partition, vectors: Vec::new(), expires_at: expires_at.unwrap_or(u64::MAX), length: 0 };
    let mut bytes = 0;
    charge(&mut bytes, key.len())?;
    push_cell(cells, Some(key));
    for field in &schema.fields {
        let start = cells.len();
        push_cell(cells, None);
        charge(&mut bytes, HEADER_BYTES)?;
        let mut writer = CellWriter { schema, field, cells, bytes: &mut bytes, values: 0, components: Vec::new(), scale: None };
        let written = match stored {
            Stored::Hash(hash) => hash.field(field.identifier.as_bytes()).map_or(Ok(()), |(value, expires_at)| {
                extracted.expires_at = extracted.expires_at.min(expires_at.unwrap_or(u64::MAX));
                writer.push_text(value)
            }),
            Stored::Json(json) => json.select(&field.identifier, &mut |value| writer.push_json(value, true)),
        };
        written.map_err(|error| Error::syntax(format!("field {}: {}", quoted(&field.identifier), error.message)))?;
        if writer.values == 0 {
            continue;
        }
        let CellWriter { components, scale, .. } = writer;
        let (header, cell) = cells[start..].split_at_mut(HEADER_BYTES);
        header.copy_from_slice(&(cell.len() as u32).to_le_bytes());
        match field.kind {
            Kind::Text if !field.has("NOINDEX") => extracted.length += text::terms(cell).count() as u32,
            Kind::Vector(_) => extracted.vectors.push(NewVector { components, scale }),
            _ => {}
        }
    }
    Ok(extracted)
}

fn charge(total: &mut usize, bytes: usize) -> Result<()> {
    *total += bytes;
    at_most(*total, DOCUMENT_BYTES_MAX, "indexed bytes in one document")
}

/// Visits the terms in the cell of a TAG or TEXT field.
pub(crate) fn each_term(kind: Kind, cell: &[u8], mut visit: impl FnMut(&[u8])) {
    match kind {
        Kind::Tag(options) => items(cell).flat_map(|value| options.split(value)).for_each(|tag| visit(&tag)),
        _ => text::terms(cell).for_each(visit),
    }
}

/// Appends the values of one field.
struct CellWriter<'a> {
    schema: &'a Schema,
    field: &'a Field,
    cells: &'a mut Vec<u8>,
    /// The size of the document's indexed values as written.
    bytes: &'a mut usize,
    values: usize,
    components: Vec<f32>,
    scale: Option<f32>,
}

impl CellWriter<'_> {
    fn push_text(&mut self, value: &[u8]) -> Result<()> {
        match self.field.kind {
            Kind::Tag(_) => {
                self.count(value.len())?;
                push_cell(self.cells, Some(value));
            }
            Kind::Text => {
                self.count(value.len())?;
                self.cells.extend(VALUE_BREAK.iter().filter(|_| self.values > 1).chain(b" "));
                if value.is_empty() && self.field.has("INDEXEMPTY") {
                    self.cells.extend(EMPTY_TEXT.iter().chain(b" "));
                }
                self.schema.analyzer.analyze(value, false, self.cells);
            }
            Kind::Numeric => self.push_number(parse_number(value).ok_or_else(|| Error::syntax("not a number"))?)?,
            Kind::Geo => {
                self.count(size_of::<Point>())?;
                self.cells.extend(Point::parse(value).ok_or_else(|| Error::syntax("not a valid 'longitude,latitude'"))?.encode());
            }
            Kind::Vector(options) => {
                self.count(0)?;
                let (components, scale) = options.decode(value)?;
                (self.components, self.scale) = (components.into(), scale);
            }
        }
        Ok(())
    }

    fn push_number(&mut self, number: f64) -> Result<()> {
        self.count(size_of::<f64>()).map(|()| self.cells.extend(number.to_le_bytes()))
    }

    /// `is_match` is false for an element of a matched array.
    fn push_json(&mut self, value: &dyn JsonValue, is_match: bool) -> Result<()> {
        match (self.field.kind, value.kind()) {
            (_, JsonKind::Null) => Ok(()),
            (Kind::Vector(options), JsonKind::Array) => self.push_json_vector(value, options),
            (_, JsonKind::Array) if is_match => value.each(&mut |element| self.push_json(element, false)),
            (Kind::Tag(_) | Kind::Text | Kind::Geo, JsonKind::String(text)) => self.push_text(text),
            (Kind::Tag(_), JsonKind::Bool(flag)) => self.push_text(if flag { b"true" } else { b"false" }),
            (Kind::Numeric, JsonKind::Number(number)) => self.push_number(number),
            (Kind::Tag(_), _) => Err(Error::syntax("not a string or a boolean")),
            (Kind::Text | Kind::Geo, _) => Err(Error::syntax("not a string")),
            (Kind::Numeric, _) => Err(Error::syntax("not a number")),
            (Kind::Vector(_), _) => Err(Error::syntax("not an array of numbers")),
        }
    }

    fn push_json_vector(&mut self, array: &dyn JsonValue, options: VectorOptions) -> Result<()> {
        self.count(0)?;
        at_most(self.values, VECTORS_MAX, "vectors")?;
        let end = self.components.len() + options.dimensions;
        let invalid = || Error::syntax(format!("not an array of {} numbers", options.dimensions));
        self.components.reserve_exact(options.dimensions);
        array.each(&mut |element| {
            let (JsonKind::Number(number), true) = (element.kind(), self.components.len() < end) else { return Err(invalid()) };
            self.components.push(number as f32);
            Ok(())
        })?;
        options.normalize(self.components.get_mut(end - options.dimensions..end).ok_or_else(invalid)?).map(drop)
    }

    /// Counts a value. Each after the first also pays for its header, so that empty ones are limited too.
    fn count(&mut self, bytes: usize) -> Result<()> {
        self.values += 1;
        charge(self.bytes, bytes + if self.values > 1 { size_of::<u32>() } else { 0 })
    }
}
