//! Connects a replica set member's roles to the event loop.
