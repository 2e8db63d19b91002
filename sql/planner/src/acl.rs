//! Access lists: who has which privilege on one object, and from which grantor.
//!
//! A list is stored in three parts. [`Grants`] has what the owner has given on the whole object,
//! without a grant option. The owner needs no grants, so what it lacks is recorded instead. All
//! other entries are in [`Object::detailed_grants`].

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::metadata::Privilege::{
    AlterSystem, Connect, Create, Delete, Execute, Insert, References, Select, Set, Temporary,
    Trigger, Truncate, Update, Usage,
};
use crate::metadata::{Grants, Privilege};
use crate::objects::{Builtin, Definition, Object, SYSTEM_OWNER};

/// The grantee that stands for every role.
pub const PUBLIC: &str = "public";

/// What can be granted on a table or view.
pub const TABLE_PRIVILEGES: &[Privilege] = &[
    Insert, Select, Update, Delete, Truncate, References, Trigger,
];
/// What can be granted on a column.
pub const COLUMN_PRIVILEGES: &[Privilege] = &[Insert, Select, Update, References];
/// What can be granted on a sequence.
pub const SEQUENCE_PRIVILEGES: &[Privilege] = &[Select, Update, Usage];
/// What can be granted on a schema.
pub const SCHEMA_PRIVILEGES: &[Privilege] = &[Usage, Create];
/// What can be granted on a database.
pub const DATABASE_PRIVILEGES: &[Privilege] = &[Create, Temporary, Connect];
pub(crate) const PARAMETER_PRIVILEGES: &[Privilege] = &[Set, AlterSystem];

/// One privilege of one role.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// A role, or [`PUBLIC`].
    pub grantee: String,
    /// `None` for the owner.
    pub grantor: Option<String>,
    /// `None` for the whole object.
    pub column: Option<usize>,
    /// What the grantee may do.
    pub privilege: Privilege,
    /// Whether the grantee may pass it on.
    pub is_grantable: bool,
}

impl Entry {
    /// What the owner gives on the whole object, without a grant option.
    pub fn plain(grantee: &str, privilege: Privilege) -> Self {
        Self {
            grantee: grantee.to_owned(),
            grantor: None,
            column: None,
            privilege,
            is_grantable: false,
        }
    }

    /// Whether it includes a privilege on a column, or with `None` on the whole object.
    pub fn covers(&self, privilege: Privilege, column: Option<usize>) -> bool {
        self.privilege == privilege && (self.column.is_none() || self.column == column)
    }

    /// The roles that it names.
    pub fn roles(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.grantee).chain(&self.grantor)
    }

    fn has_same_parties(&self, other: &Self) -> bool {
        self.grantee == other.grantee
            && self.grantor == other.grantor
            && self.privilege == other.privilege
    }

    fn is_plain(&self) -> bool {
        self.grantor.is_none() && self.column.is_none() && !self.is_grantable
    }
}

/// The privileges on one object, including those of its owner.
#[derive(Clone, Debug, PartialEq)]
pub struct AccessList {
    /// The role that owns the object.
    pub owner: String,
    /// Those that this kind of object has, and with which its owner starts.
    pub all: &'static [Privilege],
    entries: Vec<Entry>,
    /// Whether the owner was named in a `GRANT`, which makes the catalogs show the list.
    lists_owner: bool,
}

/// The stored form of a list.
#[derive(Default)]
pub struct Parts {
    /// The plain privileges that the owner has given, by grantee.
    pub grants: Grants,
    /// The privileges that the owner has given up.
    pub revoked_from_owner: BTreeSet<Privilege>,
    /// Column privileges, those with a grant option, and those that the owner did not give.
    pub detailed_grants: Vec<Entry>,
}

impl AccessList {
    /// `holder` is the object itself, or has the options of a relation or schema.
    pub fn new(
        owner: &str,
        all: &'static [Privilege],
        grants: &Grants,
        holder: Option<&Object>,
    ) -> Self {
        let mut list = Self {
            owner: owner.to_owned(),
            all,
            entries: Vec::new(),
            lists_owner: false,
        };
        for privilege in all {
            if holder.is_none_or(|holder| !holder.revoked_from_owner.contains(privilege)) {
                list.entries.push(Entry::plain(owner, *privilege));
            }
        }
        for (grantee, privileges) in grants {
            for privilege in privileges {
                let entry = Entry::plain(grantee, *privilege);
                if grantee == owner {
                    list.grant(entry);
                } else {
                    list.entries.push(entry);
                }
            }
        }
        list.entries.extend(
            holder
                .iter()
                .flat_map(|holder| holder.detailed_grants.clone()),
        );
        list
    }

    /// That of a built-in object before any `GRANT` or `REVOKE`.
    pub fn initial(builtin: &Builtin) -> Self {
        let mut list = Self::new(SYSTEM_OWNER, builtin.all_privileges(), &Grants::new(), None);
        for privilege in builtin.public_privileges() {
            list.grant(Entry::plain(PUBLIC, *privilege));
        }
        list
    }

    /// That of a type, routine, database or built-in object, or the default privileges of a role.
    pub fn of_object(object: &Object) -> Self {
        let all: &[Privilege] = match object.definition {
            // The defaults for one schema are an addition, so they lack the owner.
            Definition::DefaultGrants(_, Some(_)) => &[],
            Definition::DefaultGrants(kind, None) => privileges_of_kind(kind),
            Definition::Routine(_) => &[Execute],
            Definition::Database => DATABASE_PRIVILEGES,
            Definition::Builtin(ref builtin) => builtin.all_privileges(),
            _ if object.is_type() => &[Usage],
            _ => &[],
        };
        let mut list = Self::new(&object.owner, all, &object.grants, Some(object));
        if object.is_type() && !object.is_private_type {
            list.grant(Entry::plain(PUBLIC, Usage));
        }
        list
    }

    /// Every privilege that has been granted.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Whether the privileges on the whole object are those that it starts with, when everyone gets
    /// `public`.
    pub fn is_initial(&self, public: &[Privilege]) -> bool {
        let whole = || self.entries.iter().filter(|entry| entry.column.is_none());
        let is_expected = |entry: &Entry| {
            entry.grantee == self.owner
                || (entry.grantee == PUBLIC && public.contains(&entry.privilege))
        };
        !self.lists_owner
            && whole().count() == self.all.len() + public.len()
            && whole().all(|entry| entry.is_plain() && is_expected(entry))
    }

    /// Adds an entry, or adds its grant option to an equal one.
    pub fn grant(&mut self, new: Entry) {
        self.lists_owner |= new.grantee == self.owner && new.column.is_none();
        match self
            .entries
            .iter_mut()
            .find(|entry| entry.has_same_parties(&new) && entry.column == new.column)
        {
            Some(known) => known.is_grantable |= new.is_grantable,
            None => self.entries.push(new),
        }
    }

    /// Takes only the grant option if `revoked` has one. Revoking on a table includes its columns.
    pub fn revoke(&mut self, revoked: &Entry) {
        let matches = |entry: &Entry| {
            entry.has_same_parties(revoked) && revoked.covers(entry.privilege, entry.column)
        };
        if revoked.is_grantable {
            for entry in self.entries.iter_mut().filter(|entry| matches(entry)) {
                entry.is_grantable = false;
            }
        } else {
            self.entries.retain(|entry| !matches(entry));
        }
    }

    /// Revokes the entries for which `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(&Entry) -> bool) {
        self.entries.retain(keep);
    }

    /// Whether a role was itself given the option to grant a privilege.
    pub fn may_grant(&self, role: &str, privilege: Privilege, column: Option<usize>) -> bool {
        role == self.owner || has_option(&self.entries, role, privilege, column)
    }

    /// Removes the entries that no chain of grant options connects to the owner, and returns
    /// whether there were any. Each remaining entry follows the one that allowed it.
    pub fn remove_abandoned(&mut self) -> bool {
        let mut pending = std::mem::take(&mut self.entries);
        loop {
            let is_allowed = |entry: &Entry| {
                entry.grantor.as_ref().is_none_or(|grantor| {
                    has_option(&self.entries, grantor, entry.privilege, entry.column)
                })
            };
            let (allowed, rest): (Vec<_>, Vec<_>) = pending.into_iter().partition(is_allowed);
            if allowed.is_empty() {
                return !rest.is_empty();
            }
            self.entries.extend(allowed);
            pending = rest;
        }
    }

    /// Gives everything that one role has, has granted or owns to another.
    pub fn replace_role(&mut self, old: &str, new: &str) {
        if self.owner == old {
            new.clone_into(&mut self.owner);
        }
        let lists_owner = self.lists_owner;
        for mut entry in std::mem::take(&mut self.entries) {
            for role in std::iter::once(&mut entry.grantee).chain(&mut entry.grantor) {
                if role == old {
                    new.clone_into(role);
                }
            }
            entry.grantor.take_if(|grantor| *grantor == self.owner);
            self.grant(entry);
        }
        self.lists_owner = lists_owner;
    }

    /// Splits the list into its stored form.
    pub fn into_parts(self) -> Parts {
        let mut parts = Parts {
            revoked_from_owner: self.all.iter().copied().collect(),
            ..Parts::default()
        };
        for entry in self.entries {
            let is_owner = entry.grantee == self.owner;
            if is_owner && entry.grantor.is_none() && entry.column.is_none() {
                parts.revoked_from_owner.remove(&entry.privilege);
            }
            if !entry.is_plain() {
                parts.detailed_grants.push(entry);
            } else if !is_owner || self.lists_owner {
                parts
                    .grants
                    .entry(entry.grantee)
                    .or_default()
                    .insert(entry.privilege);
            }
        }
        parts
    }

    /// The inverse of [`Self::of_object`].
    pub fn store_in(self, object: &mut Object) {
        object.owner.clone_from(&self.owner);
        let parts = self.into_parts();
        object.grants = parts.grants;
        object.revoked_from_owner = parts.revoked_from_owner;
        object.detailed_grants = parts.detailed_grants;
        object.is_private_type = object.is_type() && object.grants.remove(PUBLIC).is_none();
    }
}

fn has_option(entries: &[Entry], role: &str, privilege: Privilege, column: Option<usize>) -> bool {
    entries
        .iter()
        .any(|entry| entry.is_grantable && entry.grantee == role && entry.covers(privilege, column))
}

/// The privileges of a kind of object, given as in `pg_default_acl`.
pub fn privileges_of_kind(kind: char) -> &'static [Privilege] {
    match kind {
        'r' => TABLE_PRIVILEGES,
        'S' => SEQUENCE_PRIVILEGES,
        'n' => SCHEMA_PRIVILEGES,
        'T' => &[Usage],
        _ => &[Execute],
    }
}
