//! Lua scripts and function libraries.

pub(crate) mod functions;
pub(crate) mod host;
mod libraries;
pub(crate) mod reads;
pub(crate) mod vm;
