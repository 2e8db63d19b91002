//! Connects search indexes to the event loop.
