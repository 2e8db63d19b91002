//! Connects the memory limit and defragmentation to the event loop.
