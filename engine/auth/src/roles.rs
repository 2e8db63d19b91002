//! Roles: named sets of permissions, as in Valkey 9.2. A role adds to a user's own rules within its
//! databases, and a change to it applies to all its members at once. Four roles are built in.

use super::Defaults;
use super::user::{RuleError, joined};
use shards::acl::{BadRule, Permissions, SYNTAX};
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, LazyLock};

/// The built-in roles and their rules. A role of the same name in an ACL file overrides one.
const BUILT_IN: &[(&str, &str)] = &[
    ("admin", "~* &* +@all"),
    // Operates the server, but cannot read values or passwords.
    (
        "operator",
        "+@connection +info +role +time +lastsave +dbsize +memory +latency +slowlog|len \
         +slowlog|reset +config +cluster +bgsave +save +bgrewriteaof +shutdown +failover \
         +function|kill +script|kill +pubsub +acl|log +acl|users +acl|roles +acl|cat +acl|whoami \
         +namespace|config +namespace|create +namespace|info +namespace|list -memory|usage \
         -cluster|getkeysinslot +replicaset -replicaset|force-recover",
    ),
    (
        "read-only",
        "%R~* &* +@read +@connection +@pubsub +@transaction -publish -spublish -@dangerous \
         +sort_ro +info +time +acl|whoami +eval_ro +evalsha_ro +fcall_ro +script|load \
         +script|exists +function|list +cluster|slots +cluster|shards +cluster|nodes +cluster|info \
         +cluster|myid +cluster|keyslot",
    ),
    // Scripts run with the caller's permissions, but function libraries are shared by all users.
    (
        "read-write",
        "~* &* +@all -@admin -@dangerous +sort +sort_ro +info -function +function|list \
         -script|flush -script|kill -memory +memory|usage",
    ),
];

/// A role's name and permissions.
type Role = (Box<[u8]>, Arc<Permissions>);

const NO_SUCH_ROLE: BadRule = BadRule::Invalid("The role does not exist");

/// All roles by name.
#[derive(Clone, Debug)]
pub struct Roles(BTreeMap<Box<[u8]>, Arc<Permissions>>);

impl Default for Roles {
    fn default() -> Roles {
        Roles(PARSED_BUILT_IN.0.clone())
    }
}

/// A rule with a category visits every command, so the rules are parsed only once.
static PARSED_BUILT_IN: LazyLock<Roles> = LazyLock::new(|| {
    let mut roles = BTreeMap::new();
    for (name, rules) in BUILT_IN {
        let mut permissions = Permissions::none(false);
        for rule in rules.split_ascii_whitespace() {
            permissions
                .apply(rule.as_bytes(), false)
                .expect("built-in rules are valid");
        }
        roles.insert(name.as_bytes().into(), Arc::new(permissions));
    }
    Roles(roles)
});

impl Roles {
    /// A role's permissions.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<Permissions>> {
        self.0.get(name)
    }

    /// All roles, in order.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&[u8], &mut Arc<Permissions>)> {
        self.0
            .iter_mut()
            .map(|(name, permissions)| (&**name, permissions))
    }

    /// The role names, sorted.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.0.keys().map(|name| &**name)
    }

    /// The ACL lines of custom and modified roles:
    /// `role cache-reader %R~cache:* resetchannels -@all +get`.
    pub fn lines(&self) -> impl Iterator<Item = Vec<u8>> {
        let changed = self
            .0
            .iter()
            .filter(|(name, permissions)| PARSED_BUILT_IN.get(name) != Some(*permissions));
        changed
            .map(|(name, permissions)| [b"role ", &**name, b" ", &permissions.describe()].concat())
    }

    /// Resolves the comma-separated list of a `role=` rule.
    ///
    /// # Errors
    /// If one does not exist, or none is named.
    pub(super) fn named(&self, list: &[u8]) -> Result<Vec<Role>, BadRule> {
        let mut found: Vec<Role> = Vec::new();
        let mut seen: HashSet<&[u8]> = HashSet::new();
        for name in list.split(|byte| *byte == b',') {
            if name.is_empty() {
                return Err(SYNTAX);
            }
            let permissions = self.get(name).ok_or(NO_SUCH_ROLE)?;
            if seen.insert(name) {
                found.push((name.into(), permissions.clone()));
            }
        }
        Ok(found)
    }

    /// Applies all rules to a role or none, creating it if needed. With `from_scratch`, it starts
    /// without permissions.
    ///
    /// # Errors
    /// The first invalid rule.
    pub(super) fn set(
        &mut self,
        name: &[u8],
        rules: &[&[u8]],
        defaults: Defaults,
        from_scratch: bool,
    ) -> Result<(), RuleError> {
        let known = self.get(name).filter(|_| !from_scratch);
        let mut permissions = known.map_or_else(
            || Permissions::none(defaults.all_channels),
            |permissions| Permissions::clone(permissions),
        );
        for rule in joined(rules)? {
            // `reset` concerns more than permissions. `Permissions::apply` rejects the other
            // user-only rules.
            let is_wrong = rule.eq_ignore_ascii_case(b"reset");
            if let Err(why) = if is_wrong {
                Err(SYNTAX)
            } else {
                permissions.apply(&rule, defaults.all_channels)
            } {
                return Err(RuleError::Rule(rule, why));
            }
        }
        self.0.insert(name.into(), Arc::new(permissions));
        Ok(())
    }

    /// Removes a custom role or resets a built-in one. Returns whether anything changed.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        match PARSED_BUILT_IN.get(name).cloned() {
            Some(permissions) => {
                self.0.insert(name.into(), permissions.clone()) != Some(permissions)
            }
            None => self.0.remove(name).is_some(),
        }
    }
}

/// Why a role name is invalid: it must be usable in a comma-separated list and in an ACL file.
pub(super) fn role_name_error(name: &[u8]) -> Option<&'static str> {
    match name {
        [] => Some("Role names can't be empty"),
        name if !name.iter().all(u8::is_ascii_graphic) => {
            Some("Role names must be printable ASCII without spaces")
        }
        name if name.contains(&b',') => Some("Role names can't contain commas"),
        name if name.iter().any(|byte| b"\"'\\".contains(byte)) => {
            Some("Role names can't contain quotes or backslashes")
        }
        _ => None,
    }
}
