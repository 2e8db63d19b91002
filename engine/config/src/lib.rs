//! Command-line arguments, configuration files and runtime settings.

pub mod archive;
pub mod args;
pub mod baseline;
pub mod catalog;
pub mod certificates;
pub mod compression;
pub mod disk_limit;
pub mod durability;
mod error;
pub mod gateway_socket;
pub mod keyring;
pub mod memcached;
pub mod namespaces;
mod password_file;
pub mod placement;
pub mod protection;
pub mod read_through;
pub mod redis_conf;
pub mod replica_set;
pub mod settings;
mod text_file;
pub mod tls;
pub mod value_compression;
mod xml;

pub use error::{ConfigError, SettingError};
