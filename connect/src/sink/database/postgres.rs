//! A sink's connection to PostgreSQL.

use super::{Cell, Database, Dialect, Visitor};
use crate::error::Result;
use crate::postgres::config::Config;
use crate::postgres::connection::Connection;
use crate::stream::Address;

const DIALECT: Dialect = Dialect {
    bytes_type: "bytea",
    // A B-tree entry is limited to about 2,700 bytes, and a hash index cannot be unique.
    unique_key: "sha256(key)",
    // An index on an expression can neither serve `WHERE key = ...` nor identify rows for a
    // publication.
    finish_table: |name| {
        format!(
            r#"CREATE INDEX "{name}_lookup" ON "{name}" USING hash (key); ALTER TABLE "{name}" REPLICA IDENTITY FULL"#
        )
    },
    has_prefix: "position($1 IN key) = 1",
    find_table: "SELECT '' WHERE to_regclass(quote_ident($1)) IS NOT NULL",
    begin: "BEGIN",
    begin_exclusive: "BEGIN; SELECT pg_advisory_xact_lock(hashtext('corewheel_sinks'))",
};

const SETTINGS: [(&str, &str); 3] = [
    // Corewheel discards the changes before a committed cursor.
    ("synchronous_commit", "on"),
    ("default_transaction_isolation", "read committed"),
    // Releases the locks of a frozen connector.
    ("idle_in_transaction_session_timeout", "60s"),
];

pub(super) struct Postgres {
    connection: Connection,
    address: Address,
}

impl Postgres {
    pub(super) fn open(config: &Config) -> Result<Postgres> {
        Ok(Postgres {
            connection: Connection::open(config, &SETTINGS)?,
            address: config.address.clone(),
        })
    }
}

impl Database for Postgres {
    fn dialect(&self) -> &'static Dialect {
        &DIALECT
    }

    fn identity(&mut self) -> Result<String> {
        let [schema] = self
            .connection
            .query_one("SELECT (current_database(), current_schema())", &[])?;
        Ok(format!("{}/{schema}", self.address))
    }

    fn execute(&mut self, statements: &str) -> Result<()> {
        self.connection.execute(statements)
    }

    fn run(&mut self, sql: &str, runs: &[Vec<Cell<'_>>], visit: Visitor<'_>) -> Result<()> {
        self.connection.run_binary(sql, runs, visit)
    }

    fn delete_selected(
        &mut self,
        select: &str,
        prefix: &[u8],
        filter: &dyn Fn(&[u8]) -> bool,
        delete: &str,
    ) -> Result<()> {
        self.query(
            &format!("DECLARE selected NO SCROLL CURSOR FOR {select}"),
            &[prefix],
        )?;
        loop {
            let rows = self.query("FETCH 1000 FROM selected", &[])?;
            if rows.is_empty() {
                return self.execute("CLOSE selected");
            }
            let keys: Vec<_> = rows
                .iter()
                .filter(|row| filter(&row[0]))
                .map(|row| vec![Some(&row[0][..])])
                .collect();
            self.run(delete, &keys, &mut |_| Ok(()))?;
        }
    }
}
