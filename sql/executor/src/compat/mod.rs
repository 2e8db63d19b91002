//! The released API, in terms of the [internal](crate::internal) one. The server uses none of it.
//!
//! Each type here has released values, tables or plans in its methods. It wraps its internal
//! counterpart, and converts arguments and results.

pub(crate) mod context;
pub(crate) mod engine;
pub(crate) mod session;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use sql_types::compat::Released;
use sql_types::{Datum, Result};

use crate::internal;

/// The values of one row.
pub type Row = Vec<Datum>;

/// Batches of rows.
pub type RowStream = BoxStream<'static, Result<Vec<Row>>>;

/// Converts each batch when it is read.
pub fn stream_from_internal(batches: internal::RowStream) -> RowStream {
    batches
        .map_ok(|rows| Vec::<Row>::from_internal(&rows))
        .boxed()
}
