//! Sends ahead the writes that do not fit in the request that commits or prepares.
//!
//! The writes for one store are cut into [parts](crate::parts). All but the last are *staged*: the
//! store logs them as rows that no read sees. The last part travels with the commit or prepare,
//! which also names the number of staged parts, so that the store notices a missing one.
//!
//! A crash of this process leaves nothing to clean up: the store deletes the parts of a transaction
//! that has left its lock table. After the commit, the store applies the parts by itself, and so
//! does any later leader.

use super::CancelCheck;
use crate::link::Delivery;
use crate::moves::Move;
use crate::resp::Args;
use crate::store::Position;
use crate::write_buffer::WriteBuffer;
use crate::{KeyRange, Place, Transaction};
use sql_types::Result;
use std::time::Duration;

/// Between attempts to learn that a large commit has been applied.
const SYNC_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The writes for one store, after all parts but the last have been sent.
pub(super) struct Staged {
    pub(super) place: Place,
    /// The commit only deletes or drops, so it must work when the store is out of memory.
    pub(super) frees_memory: bool,
    /// The number of staged parts, and the remaining operations.
    pub(super) args: Args,
    has_staged_parts: bool,
}

impl Staged {
    /// Makes the store count this commit, so that a store that later loses it can be
    /// [detected](crate::Split).
    pub(super) fn count_in_ledger(&mut self) {
        self.args = std::mem::take(&mut self.args).arg("COUNTED");
    }
}

impl Transaction {
    /// Sends all parts but the last. A small transaction has only one, and needs no request.
    ///
    /// While a large commit is applied, other commits stay out of the tables that it writes and of
    /// those of `reads`.
    pub(super) async fn stage(
        &self,
        place: Place,
        mut writes: WriteBuffer,
        reads: &[KeyRange],
        frees_memory: bool,
        check: CancelCheck<'_>,
    ) -> Result<Staged> {
        let database = &self.0.database;
        let position = self.position_in(place);
        let is_registered = self.state().branch(place).is_registered;
        self.state().branch(place).needs_release = true;

        // Decided once: without its catalog part the buffer may count as small, yet two parts are
        // sent and need their tables held.
        let is_large = writes.is_large();
        // The catalog goes last. The store applies the last part at once, and every statement waits
        // until the catalog is applied.
        let mut final_part = if database.is_distributed() && is_large {
            writes.take_catalog_part()?
        } else {
            None
        };
        let held_tables = if is_large {
            writes.tables(reads)
        } else {
            Vec::new()
        };
        let moves = writes.take_moves();
        // Only for a staged commit does the engine assume that a key which is still in use may have
        // another row.
        if moves.is_none() {
            final_part.get_or_insert_default();
        }

        let command = if frees_memory {
            "SQL.FORCESTAGE"
        } else {
            "SQL.STAGE"
        };
        let mut parts = writes.parts()?;
        let mut encode_next =
            || -> Result<_> { Ok(parts.encode_next()?.or_else(|| final_part.take())) };
        let mut last_part = encode_next()?.unwrap_or_default();
        let mut staged_parts = 0_u64;
        while let Some(next_part) = encode_next()? {
            check()?;
            // A part is stored under its number, so repeating the request is harmless.
            let args = Args::default()
                .flag(is_registered)
                .number(staged_parts)
                .append(&last_part);
            Box::pin(database.call(place, command, position, &args, Delivery::Exclusive)).await?;
            last_part = next_part;
            staged_parts += 1;
        }

        let has_staged_parts = staged_parts > 0;
        let mut args = Args::default().number(staged_parts).append(&last_part);
        if has_staged_parts {
            for table in &held_tables {
                args = args.arg("HOLD").arg(&table.start).arg(&table.end);
            }
        }

        // The engine follows no row of a large commit, or to another store. Without `TRACKED` it
        // assumes that any deleted row may have moved, and restarts the statements that waited.
        let can_follow = |(_, to): &Move| {
            let stays_in_store = to.as_ref().is_none_or(|to| database.place_of(to) == place);
            !has_staged_parts && stays_in_store
        };
        if let Some(moves) = moves
            && moves.iter().all(can_follow)
        {
            for (from, to) in moves {
                args = args.arg("MOVE").arg(from).arg(to.unwrap_or_default());
            }
            args = args.arg("TRACKED");
        }

        Ok(Staged {
            place,
            frees_memory,
            args,
            has_staged_parts,
        })
    }

    /// Waits until the staged parts of a committed transaction are applied, because the client's
    /// next statement must see them.
    ///
    /// This never fails: the transaction is committed, and an error would report that it is not.
    pub(super) async fn wait_until_applied(&self, staged: &Staged) {
        if !staged.has_staged_parts {
            return;
        }
        loop {
            // Any epoch will do, because whichever node leads next continues to apply the parts.
            let position = Position {
                epoch: 0,
                ..self.position_in(staged.place)
            };
            let Err(error) = self.sync(staged.place, position).await else {
                return;
            };
            tracing::warn!(%error, "waiting for a large commit to become visible");
            tokio::time::sleep(SYNC_RETRY_DELAY).await;
        }
    }
}
