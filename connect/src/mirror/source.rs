//! The mirror's objects in PostgreSQL: its publication and its replication slot.

use super::catalog::Table;
use super::options::Options;
use super::watchdog;
use crate::error::{Error, Result};
use crate::postgres::config::Config;
use crate::postgres::connection::Connection;
use crate::postgres::pgoutput::Lsn;
use crc::{CRC_64_XZ, Crc};
use std::time::Duration;

/// The tables whose changes are all published, each with a version that reveals even a change that
/// was undone.
const PUBLISHED: &str = "
    SELECT prrelid, (p.xmin, r.oid) FROM pg_publication p JOIN pg_publication_rel r ON prpubid = \
    p.oid
    WHERE pubname = $1 AND pubinsert AND pubupdate AND pubdelete AND pubtruncate AND pubviaroot \
    AND prqual IS NULL AND prattrs IS NULL
    ORDER BY prrelid";

/// Whether one of the standby names is `*` or the connector's.
const IS_SYNCHRONOUS: &str = r#"
    SELECT pg_catalog.regexp_split_to_array(lower(current_setting('synchronous_standby_names')), '[[:space:],()"]+')
        OPERATOR(pg_catalog.&&) ARRAY['*', current_setting('application_name')]"#;
const SYNCHRONOUS_RISK: &str = "synchronous_standby_names matches the mirror, so commits can wait \
    for it and count it as a standby; list the real standbys by name";

const SLOT: &str = "
    SELECT database = current_database() AND plugin = 'pgoutput', wal_status, confirmed_flush_lsn
    FROM pg_replication_slots WHERE slot_name = $1";

static DIGEST: Crc<u64> = Crc::<u64>::new(&CRC_64_XZ);

pub(super) struct Schema {
    pub(super) tables: Vec<Table>,
    /// A copy stays valid for as long as this is the same.
    pub(super) digest: u64,
    is_published: bool,
}

pub(super) struct Source<'a> {
    pub(super) options: &'a Options,
    pub(super) config: &'a Config,
    pub(super) replication: Connection,
    catalog: Connection,
    /// Of the slot and the publication.
    name: String,
    /// The system identifier and timeline. Positions from another history mean nothing here.
    history: String,
}

impl<'a> Source<'a> {
    pub(super) fn open(options: &'a Options, config: &'a Config) -> Result<Source<'a>> {
        let mut catalog = Connection::open(config, &[])?;
        let requirements = "SELECT current_setting('server_version_num')::int >= 150000 AND \
            current_setting('wal_level') = 'logical'";
        if catalog.query_one(requirements, &[])? != ["t"] {
            return Err(Error::Fatal(
                "a mirror requires PostgreSQL 15 or later with wal_level = logical".into(),
            ));
        }
        if catalog.query_one("SELECT pg_is_in_recovery()", &[])? == ["t"] {
            return Err(Error::Transient(
                "PostgreSQL is a standby; a mirror needs the primary".into(),
            ));
        }
        // A frozen connector loses the slot soon after the lock.
        let timeout = format!("{}s", 2 * options.lock_ttl);
        let mut replication = Connection::open(
            config,
            &[
                ("replication", "database"),
                ("wal_sender_timeout", &timeout),
            ],
        )?;
        let history = replication
            .query_one::<2>("IDENTIFY_SYSTEM", &[])?
            .join(" ");
        Ok(Source {
            options,
            config,
            replication,
            catalog,
            name: options.postgres_name(),
            history,
        })
    }

    pub(super) fn schema(&mut self) -> Result<Schema> {
        let describe = |mapping| Table::describe(&mut self.catalog, mapping);
        let described = self
            .options
            .tables
            .iter()
            .map(describe)
            .collect::<Result<Vec<_>>>();
        if described.is_err() {
            // A failed query leaves its connection unusable.
            self.catalog = Connection::open(self.config, &[])?;
        }
        // In this order, the DDL that makes the connector exit cannot leave a table blocked.
        watchdog::unblock_writes(&mut self.catalog, self.config, &self.name)?;
        let mut tables = described?;
        tables.sort_by_key(|table| table.oid);
        for table in &tables {
            if tables
                .iter()
                .filter(|other| other.oid == table.oid || other.partition_oids.contains(&table.oid))
                .count()
                > 1
            {
                return Err(Error::Fatal(format!("cannot mirror {} twice", table.name)));
            }
        }
        let published = self.catalog.query::<2>(PUBLISHED, &[&self.name])?;
        let is_published = published
            .iter()
            .map(|[oid, _]| oid.parse())
            .eq(tables.iter().map(|table| Ok(table.oid)));
        let mut digest = DIGEST.digest();
        digest.update(&[self.options.format as u8]);
        for part in tables
            .iter()
            .map(|table| &table.version)
            .chain(published.iter().flatten())
            .chain([&self.history])
        {
            digest.update(part.as_bytes());
        }
        Ok(Schema {
            tables,
            digest: digest.finalize(),
            is_published,
        })
    }

    /// Replaces the slot, and the publication if it does not fit. Returns the schema from before
    /// the slot's start, that position, and the name of a snapshot at it. The snapshot can be
    /// imported until the next use of `replication`.
    pub(super) fn create_slot(&mut self) -> Result<(Schema, Lsn, String)> {
        let name = self.name.clone();
        let schema = self.schema()?;
        let tables: Vec<_> = schema.tables.iter().map(Table::reference).collect();
        // A missing privilege must not leave a slot behind that retains WAL.
        tables.iter().try_for_each(|table| {
            self.catalog
                .execute(&format!("SELECT * FROM {table} LIMIT 0"))
        })?;
        if self.slot()?.is_some() {
            self.drop_slot()?;
        } else if self.is_synchronous()? {
            // A mirror that has a slot only warns: its exit would leave stale rows, and the slot
            // would retain WAL.
            return Err(Error::Fatal(SYNCHRONOUS_RISK.into()));
        }
        if !schema.is_published {
            let create = format!(
                "CREATE PUBLICATION {name} FOR TABLE {} WITH ({})",
                tables.join(", "),
                self.publication_options()?
            );
            self.catalog
                .execute(&format!("DROP PUBLICATION IF EXISTS {name}; {create}"))
                .map_err(|error| error.about(create))?;
        }
        let schema = self.schema()?;
        if !schema.is_published {
            return Err(Error::Transient(
                "the tables changed while they were being published".into(),
            ));
        }
        log!("creating the slot {name}, which waits for open transactions");
        let create = format!("CREATE_REPLICATION_SLOT {name} LOGICAL pgoutput (SNAPSHOT 'export')");
        let [_, start, snapshot] = self.replication.query_one(&create, &[])?;
        Ok((schema, Lsn::parse(&start)?, snapshot))
    }

    pub(super) fn drop_slot(&mut self) -> Result<()> {
        self.replication
            .execute(&format!("DROP_REPLICATION_SLOT {}", self.name))
    }

    fn publication_options(&mut self) -> Result<&'static str> {
        if self.catalog.query_one(
            "SELECT current_setting('server_version_num')::int >= 180000",
            &[],
        )? == ["t"]
        {
            // The mirror discards these columns, but `REPLICA IDENTITY FULL` requires them, and a
            // table can get either at any time.
            return Ok("publish_via_partition_root, publish_generated_columns = stored");
        }
        Ok("publish_via_partition_root")
    }

    fn is_synchronous(&mut self) -> Result<bool> {
        Ok(self.catalog.query_one(IS_SYNCHRONOUS, &[])? == ["t"])
    }

    /// Only PostgreSQL's administrator can change these settings.
    fn warn_of_settings(&mut self) -> Result<()> {
        if self.is_synchronous()? {
            log!("warning: {SYNCHRONOUS_RISK}");
        }
        if self.catalog.query_one("SHOW max_slot_wal_keep_size", &[])? == ["-1"] {
            log!(
                "warning: max_slot_wal_keep_size is unlimited, so the slot of a stopped mirror can \
                 fill PostgreSQL's disk"
            );
        }
        Ok(())
    }

    pub(super) fn start_replication(&mut self, from: Lsn, poll_interval: Duration) -> Result<()> {
        self.check_slot(from)?;
        self.warn_of_settings()?;
        let start = format!(
            "START_REPLICATION SLOT {0} LOGICAL {from} (proto_version '1', publication_names \
             '{0}')",
            self.name
        );
        self.replication.start_copy_both(&start, poll_interval)?;
        // PostgreSQL silently skips ahead to the slot's position, which another client could change
        // until now.
        self.check_slot(from)
    }

    /// Fails unless the slot has every change since `from`.
    pub(super) fn check_slot(&mut self, from: Lsn) -> Result<()> {
        let reason = match self.slot()? {
            None => "the slot does not exist",
            Some([status, confirmed]) if status == "lost" || confirmed.is_empty() => {
                "PostgreSQL has invalidated the slot"
            }
            Some([_, confirmed]) if Lsn::parse(&confirmed)? > from => {
                "Corewheel is behind the slot"
            }
            Some(_) if self.wal_end()? < from => "PostgreSQL has lost changes",
            Some(_) => return Ok(()),
        };
        Err(Error::Stale(reason.into()))
    }

    pub(super) fn wal_end(&mut self) -> Result<Lsn> {
        let [lsn] = self.catalog.query_one("SELECT pg_current_wal_lsn()", &[])?;
        Lsn::parse(&lsn)
    }

    /// The slot's WAL status and confirmed position.
    fn slot(&mut self) -> Result<Option<[String; 2]>> {
        match self.catalog.query(SLOT, &[&self.name])?.pop() {
            Some([is_ours, status, confirmed]) if is_ours == "t" => Ok(Some([status, confirmed])),
            Some(_) => Err(Error::Fatal(format!(
                "the slot {} belongs to another database or program; change --name",
                self.name
            ))),
            None => Ok(None),
        }
    }
}
