//! SQL sessions, DDL, DML and index lookups.
