//! Connects quotas and retention to the event loop.
