//! A `SCAN` of all primaries. It may return a key more than once.
//!
//! A key that moves from an unscanned primary to a scanned one is missed, so a pass during which
//! slots moved is repeated. After a failover, the cursor is void and the pass starts again.

use super::{Deployment, Failure, NodeId};
use crate::ToolError;
use upstream::Answer;

/// A key is then missed only if it moves during each of them.
const PASSES_MAX: u32 = 3;

/// A database and some of its keys.
pub(crate) type Page = (u32, Vec<Vec<u8>>);

#[derive(Default)]
pub(crate) struct Scan {
    only_db: Option<u32>,
    /// `None` between two passes.
    pass: Option<Pass>,
    passes_begun: u32,
    passes_finished: u32,
    is_settled: bool,
}

struct Pass {
    /// The last one is being scanned.
    remaining: Vec<(NodeId, u32)>,
    cursor: Vec<u8>,
    layout_version: u64,
    saw_moves: bool,
}

impl Scan {
    pub(crate) fn of_database(db: u32) -> Scan {
        Scan {
            only_db: Some(db),
            ..Scan::default()
        }
    }

    /// Grows whenever the scan starts again from its first key.
    pub(crate) fn pass_number(&self) -> u32 {
        self.passes_begun
    }

    /// After the last page: whether one pass saw no slot move, and therefore every key.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_settled
    }

    pub(crate) fn next_page(
        &mut self,
        servers: &mut Deployment,
    ) -> Result<Option<Page>, ToolError> {
        servers.with_retries(|servers| {
            while !self.is_settled && self.passes_finished < PASSES_MAX {
                let mut pass = match self.pass.take() {
                    Some(pass) => pass,
                    None => self.begin_pass(servers)?,
                };
                if let Some(page) = pass.next_page(servers)? {
                    self.pass = Some(pass);
                    return Ok(Some(page));
                }
                servers.refresh().map_err(Failure::Transient)?;
                let has_moved = pass.saw_moves
                    || pass.layout_version != servers.layout_version()
                    || is_moving_slots(servers)?;
                self.is_settled = !has_moved;
                self.passes_finished += 1;
            }
            Ok(None)
        })
    }

    fn begin_pass(&mut self, servers: &mut Deployment) -> Result<Pass, Failure> {
        servers.refresh().map_err(Failure::Transient)?;
        let saw_moves = is_moving_slots(servers)?;
        let mut remaining = Vec::new();
        for node in servers.primaries().to_vec() {
            let databases = servers.key_counts_of(node)?.into_iter().map(|(db, _)| db);
            let wanted = databases.filter(|db| self.only_db.is_none_or(|only| only == *db));
            remaining.extend(wanted.map(|db| (node, db)));
        }
        self.passes_begun += 1;
        Ok(Pass {
            remaining,
            cursor: b"0".to_vec(),
            layout_version: servers.layout_version(),
            saw_moves,
        })
    }
}

impl Pass {
    fn next_page(&mut self, servers: &mut Deployment) -> Result<Option<Page>, Failure> {
        let Some(&(node, db)) = self.remaining.last() else {
            return Ok(None);
        };
        let keys = servers.scan_step(node, db, &mut self.cursor)?;
        if self.cursor == b"0" {
            self.remaining.pop();
        }
        Ok(Some((db, keys)))
    }
}

/// Whether keys are being migrated one by one. Only the two nodes of such a slot report it.
fn is_moving_slots(servers: &mut Deployment) -> Result<bool, Failure> {
    if !servers.is_sharded() || servers.is_corewheel() {
        return Ok(false);
    }
    for node in servers.primaries().to_vec() {
        if let Answer::Bulk(nodes) = servers.call_node(node, None, &[b"CLUSTER", b"NODES"])?
            && String::from_utf8_lossy(&nodes).contains("->-")
        {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Deployment {
    /// One `SCAN` call, which advances `cursor`.
    pub(crate) fn scan_step(
        &mut self,
        node: NodeId,
        db: u32,
        cursor: &mut Vec<u8>,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let parts = match self.call_node(node, Some(db), &[b"SCAN", cursor, b"COUNT", b"1000"])? {
            Answer::Array(parts) => parts,
            Answer::Error(text) => return Err(self.refused(node, &text).into()),
            _ => Vec::new(),
        };
        let Ok([Answer::Bulk(next), Answer::Array(keys)]) = <[Answer; 2]>::try_from(parts) else {
            return Err(self.unexpected_reply().into());
        };
        *cursor = next;
        let keys = keys.into_iter().map(|key| match key {
            Answer::Bulk(key) => Ok(key),
            _ => Err(self.unexpected_reply().into()),
        });
        keys.collect()
    }
}
