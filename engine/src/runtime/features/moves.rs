//! Connects partition moves to the event loop.
