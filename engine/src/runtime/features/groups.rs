//! Connects the control plane of a sharded cluster to the event loop.
