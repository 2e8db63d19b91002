//! Connects scripts and function libraries to the event loop.
