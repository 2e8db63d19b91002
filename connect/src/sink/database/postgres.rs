//! A sink's connection to PostgreSQL.
//!
//! It keeps no session state, so that it works through a pooler in transaction mode: every
//! statement runs in a transaction that first applies the settings.

use super::{BATCH_KEYS, Cell, Chooser, Database, Dialect, Visitor, one_run_each};
use crate::error::Result;
use crate::postgres::config::Config;
use crate::postgres::connection::Connection;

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
};

const SETTINGS: [(&str, &str); 5] = [
    // Corewheel discards the changes before a committed cursor.
    ("synchronous_commit", "on"),
    // Releases the locks of a frozen connector.
    ("idle_in_transaction_session_timeout", "60s"),
    ("lock_timeout", "0"),
    // A policy that would hide rows becomes an error.
    ("row_security", "off"),
    ("jit", "off"),
];

pub(super) struct Postgres {
    connection: Connection,
    /// The URL's first host, whichever is in use.
    host: String,
    /// Starts a transaction with the settings.
    begin: String,
}

impl Postgres {
    pub(super) fn open(config: &Config) -> Result<Postgres> {
        let connection = Connection::open(config, &[])?;
        let timeouts = connection
            .statement_timeouts()
            .iter()
            .map(|name| (*name, "0"));
        let mut begin = "BEGIN ISOLATION LEVEL READ COMMITTED".to_owned();
        for (name, value) in timeouts.chain(SETTINGS) {
            begin += &format!("; SET LOCAL {name} = '{value}'");
        }
        Ok(Postgres {
            connection,
            host: config.hosts[0].to_string(),
            begin,
        })
    }

    /// Runs `statements` in the current transaction, or else in one of their own.
    fn in_transaction<T>(
        &mut self,
        statements: impl FnOnce(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        if self.connection.is_in_transaction() {
            return statements(&mut self.connection);
        }
        self.begin()?;
        let result = statements(&mut self.connection)?;
        self.connection.execute("COMMIT")?;
        Ok(result)
    }
}

impl Database for Postgres {
    fn dialect(&self) -> &'static Dialect {
        &DIALECT
    }

    fn identity(&mut self) -> Result<String> {
        let query = "SELECT (current_database(), current_schema())";
        let [schema] = self.in_transaction(|connection| connection.query_one(query, &[]))?;
        Ok(format!("{}/{schema}", self.host))
    }

    fn begin(&mut self) -> Result<()> {
        self.connection.execute(&self.begin)
    }

    fn begin_reading(&mut self) -> Result<()> {
        self.begin()
    }

    fn begin_exclusive(&mut self) -> Result<()> {
        self.begin()?;
        self.execute("SELECT pg_advisory_xact_lock(hashtext('corewheel_sinks'))")
    }

    fn execute(&mut self, statements: &str) -> Result<()> {
        self.in_transaction(|connection| connection.execute(statements))
    }

    fn run(&mut self, sql: &str, runs: &[Vec<Cell<'_>>], visit: Visitor<'_>) -> Result<()> {
        self.in_transaction(|connection| connection.run_binary(sql, runs, visit))
    }

    fn delete_selected(
        &mut self,
        select: &str,
        prefix: &[u8],
        choose: Chooser<'_>,
        delete: &str,
    ) -> Result<()> {
        self.query(
            &format!("DECLARE selected NO SCROLL CURSOR FOR {select}"),
            &[prefix],
        )?;
        loop {
            let rows = self.query(&format!("FETCH {BATCH_KEYS} FROM selected"), &[])?;
            if rows.is_empty() {
                return self.execute("CLOSE selected");
            }
            let mut keys = rows.concat();
            choose(&mut keys)?;
            self.run(delete, &one_run_each(&keys), &mut |_| Ok(()))?;
        }
    }
}
