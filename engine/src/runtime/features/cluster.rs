//! Connects the client view of a replica set to the event loop.
