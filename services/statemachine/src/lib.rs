//! The state machine service. Each namespace has one or more stores, whose layout is described in
//! `layout.rs`.
//!
//! Every change is one revision, which clients know as its offset. Replies are JSON objects in the
//! shapes of rstmdb's protocol, so front ends forward them without parsing.

mod admin;
mod batch;
mod claim;
mod commands;
mod definition;
mod erase;
mod graph;
mod guard;
mod history;
mod idempotency;
mod instances;
mod json;
mod layout;
mod limits;
mod locate;
mod machines;
mod problem;
mod queries;
mod request;
#[cfg(test)]
mod tests;
mod validate;

pub use definition::Definition;
pub use problem::{Problem, Severity};
pub use validate::{Report, validate};

use store::{Context, Result, Retention, Service};

const RETENTION: Retention = Retention {
    revisions: 1_000_000,
    age_ms: 0,
};

/// The service.
pub const SERVICE: Service = Service::new("sm", commands::COMMANDS)
    .on_erase(erase::erase)
    .retention(RETENTION)
    .spreads(locate::locate)
    .raises_revision()
    .on_deadline(on_deadline)
    .deadline_allocates(instances::is_timeout);

/// A deadline's ID is the key of an instance or of an idempotency row.
fn on_deadline(ctx: &mut Context<'_>, key: &[u8]) -> Result<()> {
    if let Some(id) = key.strip_prefix(layout::INSTANCES) {
        return instances::on_deadline(ctx, layout::text(id)?);
    }
    ctx.delete_row(key);
    Ok(())
}

/// An order workflow that uses every feature of a definition.
pub const EXAMPLE: &str = include_str!("../order.yaml");
