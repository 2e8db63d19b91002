//! Definitions of database objects.
//!
//! Columns are identified by their position in [`Table::columns`], which never changes: a dropped
//! column keeps its place.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sql_types::codec::{decode_value, encode_value};
use sql_types::compat::Released;
use sql_types::{NO_TYPMOD, Type};

use crate::metadata as internal;
pub use crate::metadata::{
    ColumnStatistics, Constraint, ConstraintKind, Database, ForeignKey, Identity, Index, IndexKey,
    IndexValue, Oid, ReferentialAction, Sequence, Statistics, TableKind, View, ViewSource,
};

/// Privileges by user name. The name `public` stands for every user.
pub type Grants = BTreeMap<String, BTreeSet<Privilege>>;

/// A namespace for relations and indexes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Schema {
    /// The identifier.
    pub oid: Oid,
    /// Unique in the database.
    pub name: String,
    /// The owning user.
    pub owner: String,
    /// `USAGE` and `CREATE` privileges.
    pub grants: Grants,
    /// Set by `COMMENT ON`.
    pub comment: Option<String>,
}

/// A relation: a table, view, materialized view or sequence.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Table {
    /// The identifier.
    pub oid: Oid,
    /// The name of the containing schema.
    pub schema: String,
    /// Unique among the schema's relations and indexes.
    pub name: String,
    /// The owning user.
    pub owner: String,
    /// Where the rows come from.
    pub kind: TableKind,
    /// Includes dropped columns. `attnum` is the position plus one.
    pub columns: Vec<Column>,
    /// Includes the indexes of primary key and unique constraints.
    pub indexes: Vec<Index>,
    /// Every constraint except `NOT NULL`.
    pub constraints: Vec<Constraint>,
    /// Privileges of users other than the owner.
    pub grants: Grants,
    /// Set by `COMMENT ON`.
    pub comment: Option<String>,
    /// The key prefix of the rows, or of a sequence's counter. Truncating or rewriting the table
    /// assigns a new one.
    pub storage: u32,
    /// Set by `ANALYZE`, and stored in a record of its own.
    #[serde(skip)]
    pub statistics: Option<Statistics>,
}

/// A column of a relation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Column {
    /// Unique among the relation's visible columns.
    pub name: String,
    /// The type.
    pub ty: Type,
    /// The length or precision, in PostgreSQL's encoding.
    pub typmod: i32,
    /// Whether NULL is rejected.
    pub not_null: bool,
    /// The default expression. Serial and identity columns have `nextval('name'::regclass)`.
    pub default: Option<String>,
    /// Set for identity columns.
    pub identity: Option<Identity>,
    /// The expression of a stored generated column. The executor computes it, and statements may
    /// only assign `DEFAULT`.
    pub generated: Option<String>,
    /// A dropped column is invisible to name resolution and `*`.
    pub dropped: bool,
    /// Set by `COMMENT ON`. If rows were stored before the column was added with a default, their
    /// value comes first: in the row encoding, as hexadecimal digits between two NULs.
    pub comment: Option<String>,
}

/// A privilege on a relation or schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Privilege {
    /// Add rows.
    Insert,
    /// Read rows.
    Select,
    /// Change or lock rows; set a sequence.
    Update,
    /// Remove rows.
    Delete,
    /// Run `TRUNCATE`.
    Truncate,
    /// Create a foreign key to the table.
    References,
    /// Part of `ALL`; has no effect.
    Trigger,
    /// Look up names in a schema; advance a sequence.
    Usage,
    /// Create objects in a schema.
    Create,
}

impl Table {
    /// The columns that have not been dropped, with their positions.
    pub fn visible_columns(&self) -> impl Iterator<Item = (usize, &Column)> {
        self.columns
            .iter()
            .enumerate()
            .filter(|(_, column)| !column.dropped)
    }

    /// The position of a visible column.
    pub fn column(&self, name: &str) -> Option<usize> {
        self.columns
            .iter()
            .position(|column| !column.dropped && column.name == name)
    }

    /// The position of the pseudo-column that holds a row's storage key as `bytea`.
    pub fn key_position(&self) -> usize {
        self.columns.len()
    }

    /// The index of the primary key.
    pub fn primary_key(&self) -> Option<&Index> {
        self.indexes.iter().find(|index| index.primary)
    }

    /// The definition of a view or materialized view.
    pub fn view(&self) -> Option<&View> {
        match &self.kind {
            TableKind::View(view) | TableKind::MaterializedView(view) => Some(view),
            _ => None,
        }
    }

    /// The parameters of a sequence.
    pub fn sequence(&self) -> Option<&Sequence> {
        match &self.kind {
            TableKind::Sequence(sequence) => Some(sequence),
            _ => None,
        }
    }

    /// The table's foreign keys.
    pub fn foreign_keys(&self) -> impl Iterator<Item = (&Constraint, &ForeignKey)> {
        self.constraints
            .iter()
            .filter_map(|constraint| match &constraint.kind {
                ConstraintKind::ForeignKey(key) => Some((constraint, key)),
                _ => None,
            })
    }
}

impl Column {
    /// A nullable column without a default.
    pub fn new(name: impl Into<String>, ty: Type) -> Self {
        Self {
            name: name.into(),
            ty,
            typmod: NO_TYPMOD,
            not_null: false,
            default: None,
            identity: None,
            generated: None,
            dropped: false,
            comment: None,
        }
    }
}

same_variants! {
    Privilege { Insert, Select, Update, Delete, Truncate, References, Trigger, Usage, Create }
    to_internal {}
    // No relation or schema has these. They get the names under which they are stored, or else
    // the nearest.
    from_internal {
        internal::Privilege::Set | internal::Privilege::AlterSystem => Privilege::Update,
        internal::Privilege::Execute | internal::Privilege::Connect => Privilege::Usage,
        internal::Privilege::Temporary => Privilege::Trigger
    }
}

fn convert_grants<A, B: Ord>(
    grants: &BTreeMap<String, BTreeSet<A>>,
    convert: fn(&A) -> B,
) -> BTreeMap<String, BTreeSet<B>> {
    let roles = grants.iter();
    roles
        .map(|(role, held)| (role.clone(), held.iter().map(convert).collect()))
        .collect()
}

impl Released for Schema {
    type Internal = internal::Schema;

    fn to_internal(&self) -> internal::Schema {
        internal::Schema {
            oid: self.oid,
            name: self.name.clone(),
            owner: self.owner.clone(),
            grants: convert_grants(&self.grants, Privilege::to_internal),
            comment: self.comment.clone(),
        }
    }

    fn from_internal(schema: &internal::Schema) -> Self {
        Self {
            oid: schema.oid,
            name: schema.name.clone(),
            owner: schema.owner.clone(),
            grants: convert_grants(&schema.grants, Privilege::from_internal),
            comment: schema.comment.clone(),
        }
    }
}

impl Released for Table {
    type Internal = internal::Table;

    fn to_internal(&self) -> internal::Table {
        internal::Table {
            oid: self.oid,
            schema: self.schema.clone(),
            name: self.name.clone(),
            owner: self.owner.clone(),
            kind: self.kind.clone(),
            columns: self.columns.to_internal(),
            indexes: self.indexes.clone(),
            constraints: self.constraints.clone(),
            grants: convert_grants(&self.grants, Privilege::to_internal),
            comment: self.comment.clone(),
            storage: self.storage,
            statistics: self.statistics.clone(),
        }
    }

    fn from_internal(table: &internal::Table) -> Self {
        Self {
            oid: table.oid,
            schema: table.schema.clone(),
            name: table.name.clone(),
            owner: table.owner.clone(),
            kind: table.kind.clone(),
            columns: Released::from_internal(&table.columns),
            indexes: table.indexes.clone(),
            constraints: table.constraints.clone(),
            grants: convert_grants(&table.grants, Privilege::from_internal),
            comment: table.comment.clone(),
            storage: table.storage,
            statistics: table.statistics.clone(),
        }
    }
}

impl Released for Column {
    type Internal = internal::Column;

    fn to_internal(&self) -> internal::Column {
        let mut column = internal::Column {
            name: self.name.clone(),
            ty: self.ty,
            typmod: self.typmod,
            not_null: self.not_null,
            default: self.default.clone(),
            identity: self.identity,
            generated: self.generated.clone(),
            dropped: self.dropped,
            comment: self.comment.clone(),
            collation: None,
            stored_missing_value: None,
        };
        if let Some(text) = self
            .comment
            .as_ref()
            .and_then(|text| text.strip_prefix('\0'))
            && let Some((digits, comment)) = text.split_once('\0')
            && let Ok(bytes) = hex::decode(digits)
        {
            column.stored_missing_value = decode_value(&mut &bytes[..]).ok();
            column.comment = (!comment.is_empty()).then(|| comment.to_owned());
        }
        column
    }

    fn from_internal(column: &internal::Column) -> Self {
        let mut comment = column.comment.clone();
        if let Some(value) = &column.stored_missing_value {
            let mut bytes = Vec::new();
            encode_value(value, &mut bytes);
            let digits = hex::encode(bytes);
            comment = Some(format!("\0{digits}\0{}", comment.unwrap_or_default()));
        }
        Self {
            name: column.name.clone(),
            ty: Type::from_internal(&column.ty),
            typmod: column.typmod,
            not_null: column.not_null,
            default: column.default.clone(),
            identity: column.identity,
            generated: column.generated.clone(),
            dropped: column.dropped,
            comment,
        }
    }
}
