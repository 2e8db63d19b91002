//! Connects pub/sub, keyspace notifications and client tracking to the event loop.
