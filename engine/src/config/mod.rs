//! Command-line arguments, configuration files and runtime settings.

pub mod args;
pub mod settings;
