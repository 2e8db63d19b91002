//! Finds the databases that have keys. Every scan depends on this list being complete.

use super::{Deployment, Failure, NodeId};
use crate::ToolError;
use std::collections::BTreeMap;
use upstream::{Answer, DbSize};
use wire::Code;

/// A proxy that accepts this many databases probably ignores `SELECT`.
const PROBED_DATABASES_MAX: u32 = 1024;

impl Deployment {
    /// The key count of each non-empty database of a node.
    pub(crate) fn key_counts_of(&mut self, node: NodeId) -> Result<Vec<(u32, u64)>, Failure> {
        let sizes = self.sizes_of(node)?;
        Ok(sizes.iter().map(|size| (size.db, size.keys)).collect())
    }

    /// The key count of each non-empty database.
    pub(crate) fn key_counts(&mut self) -> Result<BTreeMap<u32, u64>, ToolError> {
        let mut totals = BTreeMap::new();
        for size in self.sizes()? {
            *totals.entry(size.db).or_default() += size.keys;
        }
        Ok(totals)
    }

    /// How many keys have no expiry time. While nothing is written, a scan must list them all.
    pub(crate) fn persistent_key_count(&mut self) -> Result<u64, ToolError> {
        let sizes = self.sizes()?.into_iter();
        Ok(sizes
            .map(|size| size.keys.saturating_sub(size.expiring))
            .sum())
    }

    fn sizes(&mut self) -> Result<Vec<DbSize>, ToolError> {
        self.with_retries(|deployment| {
            let mut sizes = Vec::new();
            for node in deployment.primaries.clone() {
                sizes.extend(deployment.sizes_of(node)?);
            }
            Ok(sizes)
        })
    }

    fn sizes_of(&mut self, node: NodeId) -> Result<Vec<DbSize>, Failure> {
        let info = self.info(node, "keyspace")?;
        let mut sizes = DbSize::parse_all(&info);
        if !sizes.is_empty() {
            return Ok(sizes);
        }
        let has_heading = info.contains("# Keyspace");
        if has_heading && (self.is_corewheel() || self.server.is_none()) {
            return Ok(sizes);
        }
        // A proxy may omit the section or its lines.
        let probed = self.probe_sizes(node, &mut sizes);
        // Commands without a database expect the one that a new connection has.
        self.call_node(node, None, &[b"SELECT", b"0"])?;
        match probed {
            // An empty server has the heading too, and its user needs no further permission.
            Err(Failure::Fatal(_)) if has_heading && sizes.is_empty() => Ok(sizes),
            probed => probed.map(|()| sizes),
        }
    }

    /// Asks for the size of each database, up to the first that the node lacks.
    fn probe_sizes(&mut self, node: NodeId, sizes: &mut Vec<DbSize>) -> Result<(), Failure> {
        let role = self.role;
        let unknown = |why: String| {
            Failure::Fatal(ToolError::new(format!(
                "cannot find the keys of the {role}: INFO keyspace lists no database, and {why}"
            )))
        };
        for db in 0..PROBED_DATABASES_MAX {
            match self.call_node(node, None, &[b"SELECT", db.to_string().as_bytes()])? {
                Answer::Error(text) if db > 0 && Code::of(&text) == Code::Generic => {
                    return Ok(());
                }
                Answer::Error(text) => return Err(unknown(format!("SELECT {db} failed: {text}"))),
                _ => {}
            }
            match self.call_node(node, None, &[b"DBSIZE"])? {
                Answer::Integer(0) => {}
                Answer::Integer(keys @ 1..) => sizes.push(DbSize {
                    db,
                    keys: keys.unsigned_abs(),
                    expiring: 0,
                }),
                Answer::Error(text) => return Err(unknown(format!("DBSIZE failed: {text}"))),
                _ => return Err(self.unexpected_reply().into()),
            }
        }
        Err(unknown(format!(
            "it accepts {PROBED_DATABASES_MAX} or more databases"
        )))
    }
}
