//! The locks that statements and sessions take.

pub(crate) mod advisory;
pub(crate) mod database;
pub(crate) mod rows;
mod tables;
