//! SQL name resolution and type checking.
