//! General SQL queries and system catalogs.
