//! What users depend on in the server's settings, which in turn contain the configured users.

use super::{Defaults, Secret, Users};
use shards::Db;
use std::ops::Deref;
use std::sync::Arc;

/// The settings from which users are built.
pub trait UserSettings {
    /// The default user's password.
    fn default_password(&self) -> Option<&Secret>;

    /// The defaults for new users.
    fn user_defaults(&self) -> Defaults;

    /// The users of the startup configuration, if it declares any.
    fn configured_users(&self) -> Option<&Arc<Users>>;

    /// The namespaces that `db=` rules can name.
    fn namespace_names(&self) -> &dyn NamespaceNames;
}

/// Resolves the names in `db=` rules.
pub trait NamespaceNames {
    /// The database of the namespace with this name.
    fn database(&self, name: &str) -> Option<Db>;
}

impl<T: Deref<Target: UserSettings>> UserSettings for T {
    fn default_password(&self) -> Option<&Secret> {
        (**self).default_password()
    }

    fn user_defaults(&self) -> Defaults {
        (**self).user_defaults()
    }

    fn configured_users(&self) -> Option<&Arc<Users>> {
        (**self).configured_users()
    }

    fn namespace_names(&self) -> &dyn NamespaceNames {
        (**self).namespace_names()
    }
}
