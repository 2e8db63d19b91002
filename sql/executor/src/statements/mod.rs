//! Plans and runs statements: queries, DML, DDL, and the routines that contain more of them.
//!
//! These call each other freely, because DML fires triggers and a trigger can run any statement.
//! Methods that this layer adds to the types of lower ones are visible only inside it.

mod assuming;
pub(crate) mod continuous;
pub(crate) mod ddl;
pub(crate) mod dml;
pub(crate) mod outcome;
pub(crate) mod plan;
pub(crate) mod routines;
pub(crate) mod suspended;
pub(crate) mod utility;
