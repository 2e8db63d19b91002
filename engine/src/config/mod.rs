//! Command-line arguments, configuration files and runtime settings.

pub mod args;
pub mod catalog;
mod error;
pub mod redis_conf;
pub mod replica_set;
pub mod settings;
mod text_file;

pub use error::{ConfigError, SettingError};
