//! Arrays with any dimensions and bounds, and their text format.
//!
//! A one-dimensional array that starts at 1 is a [`Datum::Array`], and so is an empty one. Any
//! other is a [`Datum::ShapedArray`].

mod buffer;

use std::sync::Arc;

pub use self::buffer::ArrayBuffer;
use crate::error::{ensure, error};
use crate::limits::check_size;
use crate::text::needs_quotes;
use crate::{Datum, Env, Error, Result, Type};

pub(crate) const DIMENSIONS_MAX: usize = 6;

/// The subscripts of one dimension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dimension {
    /// The first subscript.
    pub lower: i64,
    /// The number of subscripts.
    pub length: usize,
}

/// An array with its dimensions. [`Datum::with_dimensions`] makes one.
#[derive(Debug)]
pub struct ShapedArray {
    /// In row-major order. They fill the dimensions.
    pub items: Arc<[Datum]>,
    /// The outermost first.
    pub dimensions: Vec<Dimension>,
}

impl ShapedArray {
    pub(crate) fn memory_size(&self) -> usize {
        let items: usize = self.items.iter().map(Datum::memory_size).sum();
        size_of::<Self>() + size_of_val(&self.dimensions[..]) + items
    }
}

impl Dimension {
    pub(crate) fn upper(self) -> i64 {
        self.lower + self.length as i64 - 1
    }

    pub(crate) fn between(lower: i64, upper: i64) -> Self {
        Self {
            lower,
            length: (upper - lower + 1).max(0) as usize,
        }
    }

    pub(crate) fn position(self, subscript: i64) -> Option<usize> {
        usize::try_from(subscript - self.lower)
            .ok()
            .filter(|position| *position < self.length)
    }
}

/// An empty or NULL array has none.
pub(crate) fn dimensions(value: &Datum, ty: Type) -> Vec<Dimension> {
    match value {
        Datum::ShapedArray(array) => array.dimensions.clone(),
        Datum::Array(items) if !items.is_empty() => vec![Dimension {
            lower: ty.lower_bound(),
            length: items.len(),
        }],
        _ => Vec::new(),
    }
}

/// The number of items, once the dimensions are known to be within the limits.
pub(crate) fn count(dimensions: &[Dimension]) -> Result<usize> {
    let given = dimensions.len();
    ensure!(
        given <= DIMENSIONS_MAX,
        PROGRAM_LIMIT_EXCEEDED,
        "number of array dimensions ({given}) exceeds the maximum allowed ({DIMENSIONS_MAX})"
    );
    ensure!(
        dimensions
            .iter()
            .all(|each| each.upper() < i32::MAX.into() && each.lower >= i32::MIN.into()),
        PROGRAM_LIMIT_EXCEEDED,
        "array bound is out of range"
    );
    let count = dimensions
        .iter()
        .fold(usize::from(given > 0), |count, each| {
            count.saturating_mul(each.length)
        });
    check_size(count.saturating_mul(size_of::<Datum>())).map(|()| count)
}

pub(crate) fn build(items: impl Into<Arc<[Datum]>>, dimensions: &[Dimension]) -> Result<Datum> {
    let items = items.into();
    if items.is_empty() || matches!(dimensions, [Dimension { lower: 1, .. }]) {
        return Ok(Datum::Array(items));
    }
    ensure!(
        count(dimensions)? == items.len(),
        INTERNAL_ERROR,
        "an array does not fill its dimensions"
    );
    let dimensions = dimensions.to_vec();
    Ok(Datum::ShapedArray(Arc::new(ShapedArray {
        items,
        dimensions,
    })))
}

impl Datum {
    /// The array of these items in row-major order. Fails unless they fill the dimensions.
    pub fn with_dimensions(items: Arc<[Datum]>, dimensions: &[Dimension]) -> Result<Datum> {
        build(items, dimensions)
    }

    /// Converts each item of an array, and keeps its dimensions. NULL stays NULL.
    pub(crate) fn map_items(&self, convert: impl FnMut(&Datum) -> Result<Datum>) -> Result<Datum> {
        let Some(items) = self.as_array() else {
            return Ok(self.clone());
        };
        match Datum::collect(items.iter().map(convert))? {
            Datum::Array(items) if let Datum::ShapedArray(array) = self => {
                build(items, &array.dimensions)
            }
            plain => Ok(plain),
        }
    }

    /// Combines arrays of equal dimensions into one with a further dimension.
    pub fn stack(arrays: &[Datum]) -> Result<Datum> {
        let mut shapes = arrays.iter().map(|array| dimensions(array, Type::AnyArray));
        let inner = shapes.next().unwrap_or_default();
        ensure!(
            shapes.all(|shape| shape == inner),
            ARRAY_SUBSCRIPT_ERROR,
            "multidimensional arrays must have array expressions with matching dimensions"
        );
        let all = [
            &[Dimension {
                lower: 1,
                length: arrays.len(),
            }],
            &inner[..],
        ]
        .concat();
        count(&all)?;
        build(
            arrays
                .iter()
                .filter_map(Datum::as_array)
                .flatten()
                .cloned()
                .collect::<Vec<_>>(),
            &all,
        )
    }

    /// The arrays of `depth` dimensions of which this one consists.
    pub fn slices(&self, depth: usize) -> Result<Vec<Datum>> {
        let all = dimensions(self, Type::AnyArray);
        ensure!(
            depth <= all.len(),
            ARRAY_SUBSCRIPT_ERROR,
            "slice dimension ({depth}) is out of the valid range 0..{}",
            all.len()
        );
        let inner = &all[all.len() - depth..];
        self.as_array()
            .unwrap_or_default()
            .chunks(count(inner)?.max(1))
            .map(|items| build(items, inner))
            .collect()
    }
}

/// Nests the texts of the items. `symbols` are the opening bracket, the delimiter and the closing
/// bracket.
pub(crate) fn nest(
    items: &[Datum],
    dimensions: &[Dimension],
    symbols: [char; 3],
    text: &dyn Fn(&Datum) -> String,
) -> String {
    let parts: Vec<_> = match dimensions {
        [outer, inner @ ..] if !inner.is_empty() => items
            .chunks(items.len() / outer.length)
            .map(|part| nest(part, inner, symbols, text))
            .collect(),
        _ => items.iter().map(text).collect(),
    };
    format!(
        "{}{}{}",
        symbols[0],
        parts.join(&symbols[1].to_string()),
        symbols[2]
    )
}

pub(crate) fn format_bounds(dimensions: &[Dimension]) -> String {
    dimensions
        .iter()
        .map(|each| format!("[{}:{}]", each.lower, each.upper()))
        .collect()
}

pub(crate) fn format(value: &Datum, element: Type, env: &dyn Env) -> String {
    let dimensions = dimensions(value, Type::AnyArray);
    let text = nest(
        value.as_array().unwrap_or_default(),
        &dimensions,
        ['{', element.delimiter(), '}'],
        &|item| {
            let text = item.to_text(element, env);
            if item.is_null() {
                "NULL".into()
            } else if (needs_quotes(&text, "{}") && element.delimiter() == ',')
                || text.eq_ignore_ascii_case("null")
            {
                format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
            } else {
                text
            }
        },
    );
    if dimensions.iter().all(|each| each.lower == 1) {
        text
    } else {
        format!("{}={text}", format_bounds(&dimensions))
    }
}

pub(crate) fn parse(text: &str, element: Type, env: &dyn Env) -> Result<Datum> {
    let mut parser = Parser {
        text,
        rest: text,
        items: Vec::new(),
        bytes: 0,
        element,
        env,
    };
    let mut declared = Vec::new();
    while parser.eat('[') {
        let (bounds, rest) = parser
            .rest
            .split_once(']')
            .ok_or_else(|| parser.malformed())?;
        let (lower, upper) = bounds.split_once(':').unwrap_or(("1", bounds));
        let (Ok(lower), Ok(upper)) = (lower.parse::<i32>(), upper.parse::<i32>()) else {
            return Err(parser.malformed());
        };
        ensure!(
            lower <= upper,
            ARRAY_SUBSCRIPT_ERROR,
            "upper bound cannot be less than lower bound"
        );
        declared.push(Dimension::between(lower.into(), upper.into()));
        parser.rest = rest;
        count(&declared)?;
    }
    if !((declared.is_empty() || parser.eat('=')) && parser.eat('{')) {
        return Err(parser.malformed());
    }
    let lengths = parser.list(1)?;
    if declared.is_empty() {
        declared.extend(lengths.iter().map(|length| Dimension {
            lower: 1,
            length: *length,
        }));
    }
    let is_complete =
        parser.rest.trim_ascii().is_empty() && declared.iter().map(|each| each.length).eq(lengths);
    if is_complete {
        build(parser.items, &declared)
    } else {
        Err(parser.malformed())
    }
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    items: Vec<Datum>,
    bytes: usize,
    element: Type,
    env: &'a dyn Env,
}

impl Parser<'_> {
    fn malformed(&self) -> Error {
        error!(
            INVALID_TEXT_REPRESENTATION,
            "malformed array literal: \"{}\"", self.text
        )
    }

    fn eat(&mut self, symbol: char) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest
            .strip_prefix(symbol)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    /// Reads up to the closing brace, and returns the length of each dimension.
    fn list(&mut self, depth: usize) -> Result<Vec<usize>> {
        ensure!(
            depth <= DIMENSIONS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "number of array dimensions exceeds the maximum allowed ({DIMENSIONS_MAX})"
        );
        let mut length = 0;
        let mut inner = None;
        while !self.eat('}') {
            if length > 0 && !self.eat(self.element.delimiter()) {
                return Err(self.malformed());
            }
            let own = if self.eat('{') {
                self.list(depth + 1)?
            } else {
                self.item().map(|()| Vec::new())?
            };
            if *inner.get_or_insert_with(|| own.clone()) != own {
                return Err(self.malformed());
            }
            length += 1;
        }
        Ok([vec![length], inner.unwrap_or_default()].concat())
    }

    fn item(&mut self) -> Result<()> {
        let (text, rest) =
            split_item(self.rest, self.element.delimiter()).ok_or_else(|| self.malformed())?;
        let is_null = self.rest[..self.rest.len() - rest.len()]
            .trim_ascii()
            .eq_ignore_ascii_case("null");
        let item = if is_null {
            Datum::Null
        } else {
            Datum::from_text(&text, self.element, self.env)?
        };
        self.rest = rest;
        self.bytes += item.memory_size();
        self.items.push(item);
        check_size(self.bytes)
    }
}

/// Unescapes the first item, and returns the text after it.
fn split_item(input: &str, delimiter: char) -> Option<(String, &str)> {
    let quoted = input.starts_with('"');
    let mut chars = input[usize::from(quoted)..].chars();
    let mut item = String::new();
    let mut significant = 0;
    loop {
        let rest = chars.as_str();
        match chars.next()? {
            '\\' => item.push(chars.next()?),
            '"' if quoted => return Some((item, chars.as_str())),
            next if !quoted && (next == delimiter || next == '}') => {
                return (significant > 0).then(|| (item[..significant].to_owned(), rest));
            }
            '"' | '{' if !quoted => return None,
            other => item.push(other),
        }
        if !rest.starts_with(|c: char| c.is_ascii_whitespace()) {
            significant = item.len();
        }
    }
}
