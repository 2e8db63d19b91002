//! Reads rows.

pub(crate) mod access;
pub(crate) mod lookup;
pub(crate) mod on_demand;
pub(crate) mod scan;
pub(crate) mod select;
pub(crate) mod stored_rows;
pub(crate) mod table_scan;
