//! The statements on a table of keys.

use super::database::{Chooser, Database, Visitor, one_run_each};
use super::page::Page;
use crate::corewheel::partition;
use crate::error::Result;
use crate::heartbeat;
use std::collections::BTreeSet;

const COLUMNS: &str = "key, type, value, CAST(expires_at AS text)";

/// The rows of a table whose keys have a prefix.
pub(super) struct Table<'a> {
    pub(super) database: Box<dyn Database>,
    pub(super) name: &'a str,
    pub(super) prefix: &'a str,
}

impl Table<'_> {
    pub(super) fn create(&mut self) -> Result<()> {
        let name = self.name;
        let dialect = self.database.dialect();
        let bytes = dialect.bytes_type;
        let unique_key = dialect.unique_key;
        self.database.execute(&format!(
            r#"CREATE TABLE "{name}" (key {bytes} NOT NULL, type text NOT NULL, value {bytes} NOT NULL, expires_at bigint);
            CREATE UNIQUE INDEX "{name}_unique" ON "{name}" ({unique_key});
            CREATE INDEX "{name}_expires_at" ON "{name}" (expires_at) WHERE expires_at IS NOT NULL"#
        ))?;
        self.database.execute(&(dialect.finish_table)(name))
    }

    /// Call it within a transaction.
    pub(super) fn apply(&mut self, page: &Page) -> Result<()> {
        self.delete_prefix(self.prefix.as_bytes(), &page.flushed)?;
        for (prefix, partitions) in &page.erased {
            // Other sinks may share the table.
            let own_prefix = self.prefix.as_bytes();
            let narrower = if prefix.starts_with(own_prefix) {
                prefix
            } else {
                own_prefix
            };
            self.delete_prefix(narrower, partitions)?;
        }
        let mut deleted = Vec::new();
        let mut written = Vec::new();
        for (key, row) in &page.changes {
            let key = Some(&key[..]);
            match row {
                Some(row) => written.push(vec![
                    key,
                    Some(row.kind.as_bytes()),
                    Some(&row.value),
                    row.expires_at.as_deref().map(str::as_bytes),
                ]),
                None => deleted.push(vec![key]),
            }
        }
        let upsert = format!(
            r#"INSERT INTO "{}" (key, type, value, expires_at) VALUES ($1, $2, $3, CAST(CAST($4 AS text) AS bigint))
            ON CONFLICT ({}) DO UPDATE SET type = excluded.type, value = excluded.value, expires_at = excluded.expires_at"#,
            self.name,
            self.database.dialect().unique_key
        );
        self.database
            .run(&self.deletion(), &deleted, &mut |_| Ok(()))?;
        self.database.run(&upsert, &written, &mut |_| Ok(()))
    }

    /// Deletes the rows under a prefix that belong to these partitions.
    fn delete_prefix(&mut self, prefix: &[u8], partitions: &BTreeSet<usize>) -> Result<()> {
        match partitions.len() {
            0 => Ok(()),
            partition::COUNT => {
                let sql = format!("DELETE {}", self.selection());
                heartbeat::during(|| self.database.query(&sql, &[prefix]).map(drop))
            }
            _ => self.delete_chosen(prefix, &mut |keys| {
                keys.retain(|key| partitions.contains(&partition::of_key(key)));
                Ok(())
            }),
        }
    }

    /// Deletes the rows under a prefix that `choose` retains. Call it within a transaction.
    pub(super) fn delete_chosen(&mut self, prefix: &[u8], choose: Chooser<'_>) -> Result<()> {
        let select = format!("SELECT key {}", self.selection());
        let delete = self.deletion();
        self.database
            .delete_selected(&select, prefix, choose, &delete)
    }

    /// Needs no fencing: if a key's expiry time was extended, that change writes the whole row
    /// again.
    pub(super) fn delete_expired(&mut self, now_ms: u64) -> Result<()> {
        let sql = format!(
            "DELETE {} AND expires_at < CAST(CAST($2 AS text) AS bigint)",
            self.selection()
        );
        self.database
            .query(
                &sql,
                &[self.prefix.as_bytes(), now_ms.to_string().as_bytes()],
            )
            .map(drop)
    }

    pub(super) fn has_rows(&mut self) -> Result<bool> {
        let sql = format!("SELECT '' {} LIMIT 1", self.selection());
        let rows = self.database.query(&sql, &[self.prefix.as_bytes()])?;
        Ok(!rows.is_empty())
    }

    /// Streams a snapshot of the four columns.
    pub(super) fn scan(&mut self, visit: Visitor<'_>) -> Result<()> {
        let sql = format!("SELECT {COLUMNS} {}", self.selection());
        self.database
            .run(&sql, &[vec![Some(self.prefix.as_bytes())]], visit)
    }

    /// Streams the same columns of those of these keys that have a row.
    pub(super) fn find(&mut self, keys: &[&[u8]], visit: Visitor<'_>) -> Result<()> {
        let sql = format!(r#"SELECT {COLUMNS} FROM "{}" WHERE key = $1"#, self.name);
        self.database.run(&sql, &one_run_each(keys), visit)
    }

    fn deletion(&self) -> String {
        format!(r#"DELETE FROM "{}" WHERE key = $1"#, self.name)
    }

    fn selection(&self) -> String {
        format!(
            r#"FROM "{}" WHERE {}"#,
            self.name,
            self.database.dialect().has_prefix
        )
    }
}
