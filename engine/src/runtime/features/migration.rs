//! Connects `MIGRATE` to the event loop.
