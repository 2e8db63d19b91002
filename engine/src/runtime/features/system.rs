//! Connects system records to the event loop.
