//! The timestamps that order the snapshots and commits of a distributed database.
//!
//! The home store issues them from memory, below a ceiling that it has logged. After a restart or
//! failover, or when it reaches the ceiling, it refuses with `NOCLOCK`. Whichever process gets that
//! error starts the clock again, above everything that can have been issued.

use super::Database;
use crate::Place;
use crate::link::Delivery;
use crate::resp::Args;
use crate::store::{Position, Request};
use sql_types::Result;

impl Database {
    /// A timestamp above all that were issued before the call.
    pub(crate) async fn timestamp(&self) -> Result<u64> {
        let args = Args::of(&["NEXT"]);
        let position = Position::default();
        let response = self
            .call(
                Place::HOME,
                "SQL.CLOCK",
                position,
                &args,
                Delivery::Immediate,
            )
            .await?;
        response.result.unsigned()
    }

    /// This takes two requests, because the store must not issue from a ceiling that a failover
    /// could lose. The reply to the first shows that the ceiling is durable.
    pub(super) async fn start_clock(&self) -> Result<()> {
        let home = &self.0.home;
        let reserve = Request {
            command: "SQL.CLOCK",
            client: self.0.client,
            position: Position::default(),
            args: &Args::of(&["RESERVE"]),
            delivery: Delivery::Exclusive,
            reservation: None,
        };
        let Some(reserved) = home.send(&home.link, reserve).await? else {
            return Ok(());
        };
        let ceiling = reserved.result.unsigned()?;
        let start = Request {
            // It names the epoch, so that a later leader refuses it. Higher timestamps may
            // have been issued in between.
            position: reserved.position,
            args: &Args::of(&["START"]).number(ceiling),
            ..reserve
        };
        // After a failure, the caller's next request gets `NOCLOCK` again.
        _ = home.send(&home.link, start).await;
        Ok(())
    }
}
