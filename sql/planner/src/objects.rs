//! Definitions of the objects other than schemas and relations: types, routines, triggers,
//! policies, roles and extensions.
//!
//! These types are part of the stored catalog format (JSON), so a new field needs a default.
//! Expressions are [definitions](crate::definition).

mod builtin;
mod groups;
mod set;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sql_types::{
    CastContext, Collation, Datum, Dictionary, Mapping, Result, Type, TypeArena, Volatility, codec,
};

pub use self::builtin::{Builtin, BuiltinKind, SYSTEM_OWNER};
pub use self::groups::{Groups, counted, entries_visited};
pub use self::set::{Objects, row_type};
use crate::AccessKind;
use crate::metadata::{Grants, IndexKey, Oid, Privilege, Table};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Object {
    pub oid: Oid,
    /// Empty unless it is a type, routine, operator, collation, extension or text search object.
    pub schema: String,
    pub name: String,
    pub owner: String,
    pub grants: Grants,
    /// The privileges that the owner has given up. The options of a relation or schema hold those
    /// of its owner.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub revoked_from_owner: BTreeSet<Privilege>,
    /// Column privileges, those with a grant option, and those that the owner did not give. The
    /// options of a relation or schema hold these too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub detailed_grants: Vec<crate::acl::Entry>,
    /// Everyone may use a type unless this is set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_private_type: bool,
    pub comment: Option<String>,
    /// The relation with which it is dropped. Options can belong to a schema instead.
    pub relation: Option<Oid>,
    pub definition: Definition,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Definition {
    /// Labels in ascending order, each with the number that stands for it in rows.
    Enum(Vec<(String, f64)>),
    /// Its attributes are the columns.
    Composite(Table),
    /// One column, named `value`, and its constraints.
    Domain(Table, BTreeMap<Oid, String>),
    /// A range type, with its subtype.
    Range(Type),
    Routine(Routine),
    Trigger(Trigger),
    Policy(Policy),
    Options(RelationOptions),
    Role(Role),
    Extension,
    /// It calls this routine, whose parameters are its operands.
    Operator(Oid),
    Cast(Cast),
    Collation(Collation),
    SearchConfiguration(Mapping),
    Dictionary(Dictionary),
    /// Holds the comment of the database and its privileges.
    Database,
    /// Its grants go to the objects that its owner creates, of a kind as in `pg_default_acl`, in
    /// one schema or else in any.
    DefaultGrants(char, Option<Oid>),
    /// Holds the privileges on a built-in object or a parameter, and has its name.
    Builtin(Builtin),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cast {
    pub source: Type,
    pub target: Type,
    /// `e`, `a` or `i`, as in `pg_cast`.
    pub context: char,
    /// Without one, the value is converted through its text.
    pub function: Option<Oid>,
}

impl Cast {
    /// The name of its object, by which it is found.
    pub fn name(source: Type, target: Type) -> String {
        format!("{} {}", source.oid(), target.oid())
    }

    pub fn context(&self) -> CastContext {
        match self.context {
            'i' => CastContext::Implicit,
            'a' => CastContext::Assignment,
            _ => CastContext::Explicit,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Routine {
    pub kind: RoutineKind,
    pub parameters: Vec<Parameter>,
    /// `record` if there are several output parameters.
    pub result: Type,
    pub returns_set: bool,
    pub language: Language,
    /// The source, or a WebAssembly module in base64.
    pub body: String,
    /// The function's name in its WebAssembly module.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub export: String,
    /// `i`, `s` or `v`, as in `pg_proc`.
    pub volatility: char,
    /// `s`, `r` or `u`, as in `pg_proc`. It has no effect.
    pub parallel: char,
    pub is_strict: bool,
    pub is_security_definer: bool,
    pub settings: Vec<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RoutineKind {
    Function,
    Procedure,
    Aggregate(Aggregate),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Aggregate {
    pub state: Type,
    pub initial: Option<String>,
    pub step: Callee,
    pub finish: Option<Callee>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Callee {
    Builtin(String),
    Routine(Oid),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Language {
    Sql,
    PlPgSql,
    Wasm,
}

impl Language {
    /// The name after `LANGUAGE`.
    pub fn name(self) -> &'static str {
        match self {
            Language::Sql => "sql",
            Language::PlPgSql => "plpgsql",
            Language::Wasm => "wasm",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Parameter {
    /// May be empty.
    pub name: String,
    pub ty: Type,
    pub mode: Mode,
    pub default: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Mode {
    In,
    Out,
    InOut,
    Variadic,
    /// A column of `RETURNS TABLE`.
    Table,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Trigger {
    pub timing: Timing,
    pub events: BTreeSet<Event>,
    pub is_per_row: bool,
    /// Of `UPDATE OF`.
    pub columns: Vec<usize>,
    pub condition: Option<String>,
    pub function: Callee,
    pub arguments: Vec<String>,
    /// The names of `OLD TABLE` and `NEW TABLE`.
    pub transition_tables: [Option<String>; 2],
    /// Set for a constraint trigger.
    pub constraint: Option<Deferral>,
    /// `O`, `D`, `R` or `A`, as in `pg_trigger`.
    pub enabled: char,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Timing {
    Before,
    After,
    InsteadOf,
}

/// In the order of their bits in `pg_trigger`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Event {
    Insert,
    Delete,
    Update,
    Truncate,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Deferral {
    pub deferrable: bool,
    pub initially_deferred: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Policy {
    /// `*`, `r`, `a`, `w` or `d`, as in `pg_policy`.
    pub command: char,
    pub is_permissive: bool,
    pub roles: Vec<String>,
    pub using: Option<String>,
    pub with_check: Option<String>,
}

/// A role of one database. The server's users are roles too, and need no definition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Role {
    pub members: BTreeSet<String>,
    pub inherits: bool,
    pub can_login: bool,
    pub bypasses_row_security: bool,
    /// The server's generation of the name, which rises when a user is deleted. The catalog's
    /// entries for the name belong to this one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
    /// The members who may grant the role to others.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub admins: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub creates_databases: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub creates_roles: bool,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The properties of a relation that the record of its [`Table`] lacks in the first format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RelationOptions {
    pub partitioning: Option<(Strategy, Vec<IndexKey>)>,
    /// By part of the partition key, its `COLLATE` clause.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub partition_collations: BTreeMap<usize, Collation>,
    /// A hash key with a type that release 0.2.0 hashed differently is hashed as in PostgreSQL.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_postgres_hash: bool,
    pub partition_of: Option<(Oid, PartitionBound)>,
    /// For each index and foreign key of a partition's parent, the partition's own that is attached
    /// to it. A partition from before format 4 has no such list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attachments: Option<BTreeMap<Oid, Oid>>,
    pub on_commit: Option<OnCommit>,
    pub has_row_security: bool,
    pub forces_row_security: bool,
    /// `DISABLE TRIGGER ALL` also turns off the checks of foreign keys.
    pub skips_foreign_keys: bool,
    /// The options of a view, such as `check_option`.
    pub view: BTreeMap<String, String>,
    pub indexes: BTreeMap<Oid, IndexOptions>,
    pub constraint_comments: BTreeMap<Oid, String>,
    /// By foreign key, the columns that its `ON DELETE` action sets, if it lists them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub delete_set_columns: BTreeMap<Oid, Vec<usize>>,
    /// Recorded for dumps. The relation is logged like any other.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unlogged: bool,
    #[serde(skip_serializing_if = "Inheritance::is_empty")]
    pub inheritance: Inheritance,
}

/// What a table has from `INHERITS`. Its columns and checks match its parents' by name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inheritance {
    pub parents: Vec<Oid>,
    /// The positions of the columns that the table did not declare itself.
    pub columns: BTreeSet<usize>,
    /// The same for check constraints.
    pub checks: BTreeSet<Oid>,
    /// Its checks with `NO INHERIT`.
    pub private_checks: BTreeSet<Oid>,
}

impl Inheritance {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IndexOptions {
    /// Unless it is `btree`.
    pub method: Option<String>,
    pub included: Vec<usize>,
    pub nulls_not_distinct: bool,
    /// Set if it enforces a deferrable key. The index itself is then neither unique nor primary.
    pub deferral: Option<Deferral>,
    /// Whether the entries are stored in the declared order of each key part, rather than
    /// ascending.
    pub is_directed: bool,
    /// Set until a concurrent build has finished. Writers maintain the index, and queries ignore
    /// it.
    pub is_invalid: bool,
    /// For an exclusion constraint, the operator of each key part. Its constraint is a unique one,
    /// and the index is not unique.
    pub exclusion: Vec<String>,
    /// Those of `WITH`. Only those of a vector index have an effect.
    pub parameters: Vec<(String, String)>,
    /// By key part, its `COLLATE` clause.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub declared_collations: BTreeMap<usize, Collation>,
    /// The key parts that are stored as sort keys, and not in byte order.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub collations: BTreeMap<usize, Collation>,
    /// The version of the collations with which the entries were made, if they depend on any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub collation_version: Option<String>,
    /// Whether its terms name a row by a number, rather than by its key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub numbers_rows: bool,
}

impl IndexOptions {
    /// Whether this program would compute other entries than the stored ones.
    pub fn has_other_collations(&self) -> bool {
        let version = self.collation_version.as_deref();
        version.is_some_and(|version| version != Collation::VERSION)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum OnCommit {
    DeleteRows,
    Drop,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Strategy {
    List,
    Range,
    Hash,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PartitionBound {
    Default,
    List(Vec<Constant>),
    Range([Vec<RangeLimit>; 2]),
    Hash { modulus: u64, remainder: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RangeLimit {
    Min,
    Value(Constant),
    Max,
}

/// A value that is stored in the row encoding. A stored one
/// [names no user-defined type](Datum::without_user_types).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Constant(pub Datum);

impl Serialize for Constant {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::new();
        codec::encode_value(&self.0, &mut bytes);
        bytes.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Constant {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        codec::decode_value(&mut &Vec::deserialize(deserializer)?[..])
            .map(|value| Self(value.without_user_types()))
            .map_err(serde::de::Error::custom)
    }
}

macro_rules! accessors {
    ($($name:ident: $variant:ident -> $ty:ty),*) => {$(
        pub fn $name(&self) -> Option<&$ty> {
            if let Definition::$variant(inner, ..) = &self.definition { Some(inner) } else { None }
        }
    )*};
}

impl Object {
    accessors!(
        routine: Routine -> Routine,
        trigger: Trigger -> Trigger,
        policy: Policy -> Policy,
        role: Role -> Role,
        operator: Operator -> Oid,
        cast: Cast -> Cast,
        builtin: Builtin -> Builtin,
        collation: Collation -> Collation,
        subtype: Range -> Type,
        search_mapping: SearchConfiguration -> Mapping,
        dictionary: Dictionary -> Dictionary
    );
    accessors!(
        options: Options -> RelationOptions,
        domain: Domain -> Table,
        composite: Composite -> Table
    );

    /// The roles that it names as its owner, in its privileges or in a policy.
    pub fn dependent_roles(&self) -> impl Iterator<Item = &String> {
        let detailed = self
            .detailed_grants
            .iter()
            .flat_map(crate::acl::Entry::roles);
        let restricted = self.policy().into_iter().flat_map(|policy| &policy.roles);
        self.grants
            .keys()
            .chain([&self.owner])
            .chain(detailed)
            .chain(restricted)
    }

    pub fn is_type(&self) -> bool {
        matches!(
            self.definition,
            Definition::Enum(_)
                | Definition::Composite(_)
                | Definition::Domain(..)
                | Definition::Range(_)
        )
    }

    /// Every type that it is declared with.
    pub fn types(&self) -> Vec<Type> {
        match &self.definition {
            Definition::Cast(cast) => vec![cast.source, cast.target],
            Definition::Composite(table) | Definition::Domain(table, _) => table
                .visible_columns()
                .map(|(_, column)| column.ty)
                .collect(),
            Definition::Routine(Routine {
                kind,
                parameters,
                result,
                ..
            }) => {
                let state = if let RoutineKind::Aggregate(aggregate) = kind {
                    Some(aggregate.state)
                } else {
                    None
                };
                parameters
                    .iter()
                    .map(|parameter| parameter.ty)
                    .chain([*result])
                    .chain(state)
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    pub fn types_mut(&mut self) -> Vec<&mut Type> {
        match &mut self.definition {
            Definition::Cast(cast) => vec![&mut cast.source, &mut cast.target],
            Definition::Composite(table) | Definition::Domain(table, _) => table
                .columns
                .iter_mut()
                .map(|column| &mut column.ty)
                .collect(),
            Definition::Routine(Routine {
                kind,
                parameters,
                result,
                ..
            }) => {
                let state = if let RoutineKind::Aggregate(aggregate) = kind {
                    Some(&mut aggregate.state)
                } else {
                    None
                };
                parameters
                    .iter_mut()
                    .map(|parameter| &mut parameter.ty)
                    .chain([result])
                    .chain(state)
                    .collect()
            }
            _ => Vec::new(),
        }
    }
}

impl Routine {
    pub fn inputs(&self) -> impl Iterator<Item = &Parameter> + Clone {
        self.parameters
            .iter()
            .filter(|parameter| parameter.is_input())
    }

    pub fn outputs(&self) -> impl Iterator<Item = &Parameter> + Clone {
        self.parameters
            .iter()
            .filter(|parameter| parameter.is_output())
    }

    /// The types that distinguish it from other routines of its name.
    pub fn signature(&self) -> Vec<Type> {
        self.inputs().map(|parameter| parameter.ty).collect()
    }

    pub fn volatility(&self) -> Volatility {
        match self.volatility {
            'i' => Volatility::Immutable,
            's' => Volatility::Stable,
            _ => Volatility::Volatile,
        }
    }

    /// The type of a call in which the polymorphic parameters stand for `element`.
    pub fn result_for(&self, element: Option<Type>, types: &TypeArena) -> Result<Type> {
        if self.outputs().count() <= usize::from(self.kind != RoutineKind::Procedure) {
            return self.result.instantiate(element);
        }
        let name = |output: &Parameter, number| {
            if output.name.is_empty() {
                format!("column{number}")
            } else {
                output.name.clone()
            }
        };
        let mut fields = Vec::new();
        for (output, number) in self.outputs().zip(1..) {
            fields.push((name(output, number).into(), output.ty.instantiate(element)?));
        }
        Ok(types.record_of(fields))
    }
}

impl Parameter {
    pub fn is_input(&self) -> bool {
        !matches!(self.mode, Mode::Out | Mode::Table)
    }

    pub fn is_output(&self) -> bool {
        !matches!(self.mode, Mode::In | Mode::Variadic)
    }
}

impl Policy {
    pub(crate) fn applies_to(&self, kind: AccessKind) -> bool {
        let code = match kind {
            AccessKind::Select => 'r',
            AccessKind::Insert => 'a',
            AccessKind::Update => 'w',
            AccessKind::Delete => 'd',
        };
        self.command == '*' || self.command == code
    }
}
