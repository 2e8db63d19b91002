//! Finds and configures `corewheel-sql`, which [`crate::gateway_process`] supervises.

use crate::gateway_process::Program;
use base::host_memory::available_bytes;
use config::settings::{Settings, addresses};
use core::net::SocketAddr;
use gateway::{Bound, Setup};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) struct SqlProgram {
    path: PathBuf,
    setup: serde_json::Value,
}

/// `$COREWHEEL_SQL`, or the file beside this executable. It may not exist.
pub(crate) fn path() -> PathBuf {
    let beside = || {
        std::env::current_exe()
            .unwrap_or_default()
            .with_file_name("corewheel-sql")
    };
    std::env::var_os("COREWHEEL_SQL").map_or_else(beside, PathBuf::from)
}

impl SqlProgram {
    /// Returns `None` if SQL is off or not installed.
    pub(crate) fn new(settings: &Settings, gateway: &Setup) -> Option<SqlProgram> {
        let startup = &settings.startup;
        let port = startup.sql_port?.number()?;
        let path = path();
        if !path.is_file() {
            tracing::warn!(
                "SQL is unavailable: {} is missing. In the source tree, run: {}",
                path.display(),
                build_command(&path)
            );
            return None;
        }
        let setup = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "socket": gateway.config.door.trim_start_matches('@'),
            "secret": gateway.config.secret,
            "is_replica_set": gateway.is_replica_set,
            "addresses": addresses(&settings.bind)
                .into_iter()
                .map(|ip| SocketAddr::new(ip, port))
                .collect::<Vec<_>>(),
            "takes_over": gateway.config.takes_over,
            "only_tls": gateway.config.only_tls,
            "connections_max": startup.sql_max_connections.map_or(1000, u16::from),
            "query_memory_mib": startup.sql_query_memory_mb.map_or(1024, u16::from),
            "memory_mib": Some(u64::from(settings.sql_memory_mib))
                .filter(|mib| *mib > 0)
                .unwrap_or((available_bytes() / 2) >> 20),
            "locale": settings.sql_locale,
            "statement_timeout_s": startup.sql_statement_timeout.unwrap_or(600),
        });
        Some(SqlProgram { path, setup })
    }
}

fn build_command(path: &Path) -> String {
    let build = "cargo build --release --manifest-path sql/Cargo.toml";
    format!(
        "{build} && install sql/target/release/corewheel-sql '{}'",
        path.display()
    )
}

impl Program for SqlProgram {
    const NAME: &str = "SQL server";
    const OUTAGE: &str = "SQL is unavailable";

    fn command(&self) -> Command {
        Command::new(&self.path)
    }

    fn setup(&self) -> serde_json::Result<String> {
        serde_json::to_string(&self.setup)
    }

    fn started(&mut self, report: &str) -> Option<Bound> {
        let sql: Vec<SocketAddr> = serde_json::from_str(report).ok()?;
        self.setup["addresses"] = json!(sql);
        self.setup["takes_over"] = json!(false);
        Some(Bound {
            sql,
            ..Bound::default()
        })
    }
}
