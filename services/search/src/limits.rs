//! The limits of schemas, documents and queries.

/// Indexes in one namespace.
pub const INDEXES_MAX: usize = 64;
/// Fields of a schema, key prefixes of a schema, and columns or steps of a query.
pub const FIELDS_MAX: usize = 128;
/// Bytes of an index name, field name or key prefix.
pub const NAME_BYTES_MAX: usize = 1024;
/// Bytes of a document's key and indexed values, without vectors.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// Dimensions of a vector.
pub const DIMENSIONS_MAX: usize = 16_384;
/// Bytes of a query string, with its parameters substituted.
pub const QUERY_BYTES_MAX: usize = 1 << 20;
/// Clauses of a query, and its parameters.
pub const CLAUSES_MAX: usize = 4096;
/// Pattern, phrase, proximity and vector clauses of a query. Their cost grows with the size of a
/// document.
pub const SCANNING_CLAUSES_MAX: usize = 32;
/// Nesting depth of a query.
pub const DEPTH_MAX: usize = 64;
/// Rows or groups that a query holds, including those that an offset skips.
pub const ROWS_MAX: usize = 100_000;
/// Bytes of those rows.
pub const RESULT_BYTES_MAX: usize = 64 << 20;
/// The timeout of a query that sets none.
pub const TIMEOUT_MS_DEFAULT: usize = 8000;
/// The longest timeout, which `TIMEOUT 0` selects.
pub const TIMEOUT_MS_MAX: usize = 600_000;

/// Bytes of a fuzzy word or a wildcard pattern.
pub(crate) const PATTERN_BYTES_MAX: usize = 127;
/// Vectors of one field in one JSON document.
pub(crate) const VECTORS_MAX: usize = 128;
/// Components of all vectors in one document.
pub(crate) const COMPONENTS_MAX: usize = FIELDS_MAX * DIMENSIONS_MAX;
/// The work units of the expressions and groups of one document, and of all steps after the merge.
/// Neither can pause.
pub(crate) const UNSLICED_UNITS_MAX: usize = 4 << 20;

/// The work of one slice. A unit is about one cache miss, or [`UNIT_BYTES`] of data.
pub(crate) const SLICE_UNITS: usize = if cfg!(test) { 64 } else { 1024 };
pub(crate) const UNIT_BYTES: usize = 64;
/// Splitting text into words or formatting JSON takes about this much longer than copying it.
pub(crate) const PROCESSING_FACTOR: usize = 16;
