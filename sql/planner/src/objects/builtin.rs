//! The objects that have privileges but no definition: built-in ones, and run-time parameters.
//!
//! One gets a record in the catalog when its privileges first change. Its owner is
//! [`SYSTEM_OWNER`], so dropping or renaming a role never moves it.

use serde::{Deserialize, Serialize};
use sql_types::{Function, Signature, Type};

use crate::acl::{PARAMETER_PRIVILEGES, SCHEMA_PRIVILEGES, TABLE_PRIVILEGES};
use crate::metadata::Privilege::{self, Create, Execute, Select, Usage};
use crate::metadata::{Oid, Table};

/// No role has this name, so only superusers act as the owner.
pub const SYSTEM_OWNER: &str = "";

/// `pg_authid` and `pg_shadow`, which have password verifiers.
const SECRET_CATALOGS: [Oid; 2] = [1260, 12_005];

/// It is part of the stored catalog format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Builtin {
    /// Its name, without a schema.
    pub name: String,
    /// Its kind, with what else identifies it.
    pub kind: BuiltinKind,
}

/// The kinds of built-in object that have privileges.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BuiltinKind {
    /// A system table or view.
    Relation(Oid),
    /// A system schema.
    Schema,
    /// An upgrade can change a function's OID, so it is known by the OIDs of its parameter types.
    Function {
        /// The OIDs of the parameter types.
        parameters: Vec<Oid>,
        /// The extension that provides it.
        extension: Option<String>,
    },
    /// A built-in type.
    Type(Oid),
    /// A language of routines.
    Language,
    /// A tablespace.
    Tablespace,
    /// A run-time parameter.
    Parameter,
}

impl Builtin {
    /// Names an object of any kind.
    pub fn new(kind: BuiltinKind, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            kind,
        }
    }

    /// Names a system table or view.
    pub fn relation(table: &Table) -> Self {
        Self::new(BuiltinKind::Relation(table.oid), &table.name)
    }

    /// Names the overload that a call has resolved to.
    pub fn function(function: &Function) -> Self {
        Self::of_signature(function.signature(), function.extension())
    }

    /// Names one overload of a function.
    pub fn of_signature(signature: Signature, extension: Option<&str>) -> Self {
        let kind = BuiltinKind::Function {
            parameters: signature.parameters,
            extension: extension.map(str::to_owned),
        };
        Self::new(kind, signature.name)
    }

    /// An array has the privileges of its element.
    pub fn of_type(ty: Type) -> Self {
        let element = ty.element().unwrap_or(ty);
        Self::new(BuiltinKind::Type(element.oid()), &element.catalog_name())
    }

    /// Names a run-time parameter, in any case.
    pub fn parameter(name: &str) -> Self {
        Self::new(BuiltinKind::Parameter, &name.to_ascii_lowercase())
    }

    /// What error messages call its kind.
    pub fn noun(&self) -> &'static str {
        match self.kind {
            BuiltinKind::Relation(_) => "table",
            BuiltinKind::Schema => "schema",
            BuiltinKind::Function { .. } => "function",
            BuiltinKind::Type(_) => "type",
            BuiltinKind::Language => "language",
            BuiltinKind::Tablespace => "tablespace",
            BuiltinKind::Parameter => "parameter",
        }
    }

    /// The extension with which its privileges are dropped.
    pub fn extension(&self) -> Option<&str> {
        match &self.kind {
            BuiltinKind::Function { extension, .. } => extension.as_deref(),
            BuiltinKind::Type(oid) => Type::from_oid(*oid)?.extension(),
            _ => None,
        }
    }

    /// Whether it is a system table that `PUBLIC` cannot read by default.
    pub fn is_secret(&self) -> bool {
        matches!(self.kind, BuiltinKind::Relation(oid) if SECRET_CATALOGS.contains(&oid))
    }

    /// Those that can be granted on it.
    pub fn all_privileges(&self) -> &'static [Privilege] {
        match self.kind {
            BuiltinKind::Relation(_) => TABLE_PRIVILEGES,
            BuiltinKind::Schema => SCHEMA_PRIVILEGES,
            BuiltinKind::Function { .. } => &[Execute],
            BuiltinKind::Type(_) | BuiltinKind::Language => &[Usage],
            BuiltinKind::Tablespace => &[Create],
            BuiltinKind::Parameter => PARAMETER_PRIVILEGES,
        }
    }

    /// Those that every role has until they are revoked.
    pub fn public_privileges(&self) -> &'static [Privilege] {
        match self.kind {
            BuiltinKind::Relation(_) if self.is_secret() => &[],
            BuiltinKind::Relation(_) => &[Select],
            BuiltinKind::Function { .. } => &[Execute],
            BuiltinKind::Schema | BuiltinKind::Type(_) | BuiltinKind::Language => &[Usage],
            BuiltinKind::Tablespace | BuiltinKind::Parameter => &[],
        }
    }
}
