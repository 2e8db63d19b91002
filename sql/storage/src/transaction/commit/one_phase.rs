//! Commits a transaction that has used only one store.
//!
//! One request checks the lock table, validates the serializable reads, logs the writes and
//! releases the locks. The store does all of that in one step, or none of it.
//!
//! If the connection breaks after the request was sent, the client gets SQLSTATE 08007. The store
//! keeps no record by which to answer a repeated request, so none is sent.

use super::serializable::Validated;
use super::staging::Staged;
use crate::link::Delivery;
use crate::resp::Args;
use crate::{Place, Transaction};
use sql_types::Result;

impl Transaction {
    pub(super) async fn commit_in_one_phase(
        &self,
        staged: Staged,
        validated: Validated<'_>,
    ) -> Result<()> {
        let place = staged.place;
        let command = if staged.frees_memory {
            "SQL.FORCECOMMIT"
        } else {
            "SQL.COMMIT"
        };
        let is_registered = self.state().branch(place).is_registered;
        let mut args = Args::default().flag(is_registered).append(&staged.args);

        // The home store issues timestamps, so it takes one for itself. Any other store needs one
        // that was issued after the transaction entered its lock table, and raises it above every
        // snapshot that it has served.
        if place != Place::HOME {
            debug_assert!(is_registered, "the timestamp must follow the registration");
            let timestamp = Box::pin(self.0.database.timestamp()).await?;
            args = args.arg("AT").number(timestamp);
        }

        self.call_until_validated(place, command, args, validated, Delivery::AtMostOnce)
            .await?;
        // The store releases the locks itself, once it has applied the writes.
        self.state().branch(place).needs_release = false;
        self.wait_until_applied(&staged).await;
        Ok(())
    }
}
