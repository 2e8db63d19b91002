//! Reads a table's definition, and checks that it can be mirrored. The queries lock no table, so
//! DDL does not block them.

use super::key;
use super::options::Mapping;
use crate::error::{Error, Result};
use crate::postgres::connection::Connection;
use crate::postgres::pgoutput::Datum;
use postgres_protocol::escape::escape_identifier;

/// The table, then its partitions. Polymorphic functions are qualified, because another user's
/// overload could take precedence.
const RELATIONS: &str = "
    WITH RECURSIVE tree(oid, depth) AS (
        SELECT $1::oid, 0
        UNION ALL
        SELECT inhrelid, depth + 1 FROM tree JOIN pg_inherits ON inhparent = tree.oid
        WHERE (SELECT relispartition FROM pg_class WHERE oid = inhrelid))
    SELECT c.oid, pg_catalog.format('%s.%I', relnamespace::regnamespace, relname), relkind, \
    relfilenode, CASE
        WHEN relkind NOT IN ('r', 'p') OR relpersistence <> 'p' THEN 'it is not a logged table'
        WHEN indrelid IS NULL THEN 'it has no primary key'
        WHEN NOT indimmediate THEN 'its primary key is deferrable'
        WHEN relkind = 'r' AND relreplident = 'f' AND EXISTS (SELECT FROM pg_attribute WHERE \
    attrelid = c.oid AND attgenerated = 'v')
            THEN 'with a virtual generated column, its replica identity must be DEFAULT, or \
    PostgreSQL would refuse updates'
        WHEN relreplident NOT IN ('d', 'f') AND NOT indisreplident THEN 'its replica identity must \
    be DEFAULT or FULL' END
    FROM tree JOIN pg_class c USING (oid) LEFT JOIN pg_index ON indrelid = c.oid AND indisprimary
    WHERE c.oid = ANY (ARRAY(SELECT oid FROM tree))
    ORDER BY depth, c.oid";

/// The last column is only for the table's version: a column can be replaced by one of the same
/// name, and an enum's labels renamed.
const COLUMNS: &str = "
    SELECT attname, atttypid, format_type(atttypid, -1), typoutput, \
    pg_catalog.array_position(conkey, attnum), attgenerated,
        (attnum, ARRAY(SELECT enumlabel FROM pg_enum e WHERE enumtypid IN (t.oid, typelem, \
    typbasetype) ORDER BY e.oid))
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid JOIN pg_constraint ON conrelid = attrelid \
    AND contype = 'p'
    WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
    ORDER BY attnum";

/// For the table's version: the attributes of composite types, and the labels of the enums that
/// `COLUMNS` does not reach.
/// A table without such types gets no rows, so the digest that release 0.2.0 stored for it stays
/// valid.
/// With joins in place of the subqueries, PostgreSQL would scan whole catalogs at every checkpoint.
const NESTED_TYPES: &str = "
    WITH RECURSIVE direct AS (
        SELECT t.oid, typelem, typbasetype FROM pg_attribute JOIN pg_type t ON t.oid = atttypid \
    WHERE attrelid = $1 AND attnum > 0),
    used(oid) AS (
        SELECT oid FROM direct
        UNION
        SELECT pg_catalog.unnest((
            SELECT ARRAY(VALUES (typelem), (typbasetype) UNION ALL SELECT atttypid FROM \
    pg_attribute WHERE attrelid = typrelid)
            FROM pg_type WHERE oid = used.oid))
        FROM used)
    SELECT attrelid, attnum::text FROM pg_type JOIN pg_attribute ON attrelid = typrelid
    WHERE oid = ANY (ARRAY(SELECT oid FROM used)) AND attnum > 0 AND NOT attisdropped
    UNION ALL
    SELECT oid, enumlabel::text FROM pg_enum WHERE enumtypid = ANY (ARRAY(SELECT oid FROM used))
    AND NOT EXISTS (SELECT FROM direct WHERE enumtypid IN (direct.oid, typelem, typbasetype))
    ORDER BY 1, 2";

pub(super) struct Table {
    pub(super) oid: u32,
    /// Qualified and quoted.
    pub(super) name: String,
    pub(super) prefix: String,
    /// In pgoutput's order, without generated columns.
    pub(super) columns: Vec<Column>,
    pub(super) generated_columns: Vec<String>,
    /// Indexes into `columns`.
    pub(super) primary_key: Vec<usize>,
    pub(super) partition_oids: Vec<u32>,
    /// Changes whenever rows may have changed without replication messages. A rewrite, as by
    /// `ALTER TYPE ... USING`, shows as a new file.
    pub(super) version: String,
    is_partitioned: bool,
}

pub(super) struct Column {
    pub(super) name: String,
    pub(super) type_oid: u32,
    /// In SQL syntax.
    pub(super) type_name: String,
    /// Identifies the base type, also for a domain.
    pub(super) output_function: String,
}

impl Table {
    pub(super) fn describe(connection: &mut Connection, mapping: &Mapping) -> Result<Table> {
        let refuse =
            |name: &str, reason: &str| Err(Error::Fatal(format!("cannot mirror {name}: {reason}")));
        let parse_oid = |text: &str| {
            text.parse()
                .map_err(|_| Error::Fatal(format!("invalid OID {text:?}")))
        };
        let replaced = || {
            Error::Transient(format!(
                "{} was replaced while its definition was being read",
                mapping.table
            ))
        };
        // This needs a statement of its own: `to_regclass` also finds a table that is newer than
        // its statement's snapshot.
        let [oid] = &connection.query_one("SELECT to_regclass($1)::oid", &[&mapping.table])?;
        if oid.is_empty() {
            let is_folded =
                mapping.table.contains(char::is_uppercase) && !mapping.table.contains('"');
            let hint = if is_folded {
                "; as in SQL, a name keeps its upper-case letters only in double quotes"
            } else {
                ""
            };
            return refuse(&mapping.table, &format!("it does not exist{hint}"));
        }
        let relations = connection.query::<5>(RELATIONS, &[oid])?;
        let [_, name, kind, ..] = relations.first().ok_or_else(replaced)?;
        if let Some([_, name, .., problem]) =
            relations.iter().find(|[.., problem]| !problem.is_empty())
        {
            return refuse(name, problem);
        }
        let attributes = connection.query::<7>(COLUMNS, &[oid])?;
        if attributes.is_empty() {
            return Err(replaced());
        }
        let nested_types = connection.query::<2>(NESTED_TYPES, &[oid])?;
        let parts = relations
            .iter()
            .flatten()
            .chain(attributes.iter().flatten())
            .chain(nested_types.iter().flatten())
            .chain([&mapping.prefix]);
        let version = parts.flat_map(|part| [part, "\0"]).collect();
        let mut columns = Vec::new();
        let mut generated_columns = Vec::new();
        let mut primary_key = std::collections::BTreeMap::new();
        for [
            column,
            type_oid,
            type_name,
            output_function,
            key_position,
            generated,
            _,
        ] in attributes
        {
            if let Ok(position) = key_position.parse::<u32>() {
                if !generated.is_empty() {
                    return refuse(name, "its primary key has a generated column");
                }
                primary_key.insert(position, columns.len());
            }
            if generated.is_empty() {
                columns.push(Column {
                    name: column,
                    type_oid: parse_oid(&type_oid)?,
                    type_name,
                    output_function,
                });
            } else {
                generated_columns.push(column);
            }
        }
        Ok(Table {
            oid: parse_oid(oid)?,
            name: name.clone(),
            prefix: mapping.prefix.clone(),
            columns,
            generated_columns,
            primary_key: primary_key.into_values().collect(),
            partition_oids: relations[1..]
                .iter()
                .map(|[oid, ..]| parse_oid(oid))
                .collect::<Result<_>>()?,
            version,
            is_partitioned: kind == "p",
        })
    }

    /// The table in a statement: with its partitions, but without tables that inherit from it.
    pub(super) fn reference(&self) -> String {
        format!(
            "{}{}",
            if self.is_partitioned { "" } else { "ONLY " },
            self.name
        )
    }

    pub(super) fn column_list(&self, indexes: impl Iterator<Item = usize>) -> String {
        indexes
            .map(|index| escape_identifier(&self.columns[index].name))
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// The values in `key`, if it has the form of this table's keys.
    pub(super) fn primary_key_of(&self, key: &[u8]) -> Option<Vec<String>> {
        key::decode(&self.prefix, key).filter(|values| values.len() == self.primary_key.len())
    }

    pub(super) fn key_of(&self, row: &[Datum<'_>]) -> Result<String> {
        let value = |index: &usize| match row.get(*index) {
            Some(Datum::Text(text)) if row.len() == self.columns.len() => Ok(*text),
            _ => Err(Error::Stale(format!(
                "a row of {} does not match its definition",
                self.name
            ))),
        };
        Ok(key::encode(
            &self.prefix,
            self.primary_key
                .iter()
                .map(value)
                .collect::<Result<Vec<_>>>()?
                .into_iter(),
        ))
    }
}
