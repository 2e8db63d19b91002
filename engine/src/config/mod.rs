//! Command-line arguments, configuration files and runtime settings.

pub mod archive;
pub mod args;
pub mod catalog;
pub mod compression;
mod error;
pub mod redis_conf;
pub mod replica_set;
pub mod settings;
mod text_file;
pub mod tls;

pub use error::{ConfigError, SettingError};
