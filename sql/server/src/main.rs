//! The PostgreSQL-compatible front end of Corewheel.

fn main() {}
