//! The statements on a table of keys.

use super::database::{Database, Visitor};
use super::page::Page;
use crate::corewheel::partition;
use crate::error::Result;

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
        let delete = format!(r#"DELETE FROM "{}" WHERE key = $1"#, self.name);
        if page.flushed.len() == partition::COUNT {
            self.database.query(
                &format!("DELETE {}", self.selection()),
                &[self.prefix.as_bytes()],
            )?;
        } else if !page.flushed.is_empty() {
            let is_flushed = |key: &[u8]| page.flushed.contains(&partition::of_key(key));
            self.database.delete_selected(
                &format!("SELECT key {}", self.selection()),
                self.prefix.as_bytes(),
                &is_flushed,
                &delete,
            )?;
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
        self.database.run(&delete, &deleted, &mut |_| Ok(()))?;
        self.database.run(&upsert, &written, &mut |_| Ok(()))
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

    /// Streams a snapshot of the four columns.
    pub(super) fn scan(&mut self, visit: Visitor<'_>) -> Result<()> {
        let sql = format!(
            "SELECT key, type, value, CAST(expires_at AS text) {}",
            self.selection()
        );
        self.database
            .run(&sql, &[vec![Some(self.prefix.as_bytes())]], visit)
    }

    fn selection(&self) -> String {
        format!(
            r#"FROM "{}" WHERE {}"#,
            self.name,
            self.database.dialect().has_prefix
        )
    }
}
