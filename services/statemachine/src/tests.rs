//! Tests of the service, without the engine.

mod commands;
mod definitions;
mod stores;
