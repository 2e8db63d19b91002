//! The settings of the memcached port.

use crate::ConfigError;
use crate::settings::{Settings, addresses};
use core::net::SocketAddr;
use shards::memcached::VALUE_BYTES_DEFAULT;

/// The `memcached-*` settings. All but the size limit are fixed at start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemcachedSettings {
    /// 0 if the port is off.
    pub port: u16,
    /// A name or a number.
    pub namespace: String,
    pub uses_tls: bool,
    /// The user that a client is without a login; empty for the usual rules.
    pub user: String,
    pub value_bytes_max: usize,
}

impl Default for MemcachedSettings {
    fn default() -> MemcachedSettings {
        MemcachedSettings {
            port: 0,
            namespace: "0".to_owned(),
            uses_tls: false,
            user: String::new(),
            value_bytes_max: VALUE_BYTES_DEFAULT,
        }
    }
}

impl Settings {
    /// Whether memcached clients may evict and flush any key: if the server stores nothing, or is
    /// declared a cache.
    pub fn is_disposable(&self) -> bool {
        self.is_cache || self.dir.is_none()
    }

    /// Where the memcached port listens.
    pub fn memcached_addresses(&self) -> Vec<SocketAddr> {
        match self.memcached.port {
            0 => Vec::new(),
            port => addresses(&self.bind)
                .into_iter()
                .map(|ip| SocketAddr::new(ip, port))
                .collect(),
        }
    }

    /// # Errors
    /// If the memcached port is on, and its namespace does not exist.
    pub fn check_memcached_namespace(&self) -> Result<(), ConfigError> {
        let name = &self.memcached.namespace;
        if self.memcached.port == 0 || self.resolve_db(name.as_bytes()).is_some() {
            return Ok(());
        }
        // An example with a number could rename a namespace that is in use.
        Err(ConfigError::Conflict(format!(
            "--memcached-namespace: there is no namespace {name}; name an existing one, or define \
             it in --namespaces under a number that is free"
        )))
    }

    /// Fails if the memcached port cannot work with the other settings.
    pub(crate) fn check_memcached(&self) -> Result<(), ConfigError> {
        let memcached = &self.memcached;
        let port = memcached.port;
        let conflict = |why: String| Err(ConfigError::Conflict(why));
        let is_per_core = self.cluster_port_first.is_some_and(|first| {
            port.checked_sub(first)
                .is_some_and(|core| usize::from(core) < self.cpus.len())
        });
        // Users and namespaces can also come from a data directory or a primary.
        let has_all_definitions = self.dir.is_none() && self.origin.is_none();
        let knows_user = |name: &str| match &self.users {
            Some(users) => users.get(name.as_bytes()).is_some(),
            None => name.as_bytes() == auth::DEFAULT_USER,
        };
        if port == 0 {
            Ok(())
        } else if port == self.port || Some(port) == self.tls.port || is_per_core {
            conflict(format!(
                "--memcached-port needs its own port, but Redis clients use {port}"
            ))
        } else if memcached.uses_tls && !self.tls.is_ready() {
            conflict("--memcached-tls needs --tls-cert-file and --tls-key-file".into())
        } else if self.joins_cluster() {
            conflict(format!(
                "--memcached-port cannot be used with --group: {NO_REDIRECTS}"
            ))
        } else if has_all_definitions && let Err(error) = self.check_memcached_namespace() {
            Err(error)
        } else if has_all_definitions && !memcached.user.is_empty() && !knows_user(&memcached.user)
        {
            conflict(format!(
                "--memcached-user: there is no user {}; define it with --user or --aclfile",
                memcached.user
            ))
        } else {
            Ok(())
        }
    }
}

/// Why a sharded cluster has no memcached port.
pub const NO_REDIRECTS: &str = "memcached clients cannot follow the redirects of a sharded cluster";
