//! Connects Redis-protocol replication to the event loop.
