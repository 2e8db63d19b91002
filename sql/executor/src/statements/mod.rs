//! Plans and runs statements.

pub(crate) mod continuous;
pub(crate) mod ddl;
pub(crate) mod dml;
pub(crate) mod outcome;
pub(crate) mod plan;
pub(crate) mod routines;
pub(crate) mod suspended;
pub(crate) mod utility;
