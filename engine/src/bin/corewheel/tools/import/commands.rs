//! A source's commands on their way to the target: those that change data are passed on, and what is left out is counted with its reason.

use super::pipeline::Pipeline;
use super::report::Tally;
use crate::tools::ToolError;
use engine::psync::upstream::CommandClass;
use shards::wire::{Args, put_request};

/// A transaction is kept until its end has come; one that is longer is refused.
const TRANSACTION_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// What the caller still has to do about a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    /// Nothing.
    None,
    /// A master wants to know how far we are.
    Acknowledge,
}

/// A stream of commands on its way to the target.
#[derive(Debug, Default)]
pub(crate) struct Commands {
    /// Selected in the stream.
    pub(crate) db: u32,
    /// Between `MULTI` and `EXEC`.
    held: Option<Held>,
}

/// A transaction of which the end has not come. If it never does, nothing of it happened.
#[derive(Debug, Default)]
struct Held {
    bytes: Vec<u8>,
    commands: Vec<HeldCommand>,
    db_before: u32,
}

#[derive(Debug)]
struct HeldCommand {
    end: usize,
    db: u32,
    name: Vec<u8>,
}

impl Commands {
    pub(crate) fn new(db: u32) -> Commands {
        Commands { db, held: None }
    }

    /// Whether a transaction has begun and not ended.
    pub(crate) fn in_transaction(&self) -> bool {
        self.held.is_some()
    }

    /// Forgets a transaction whose end never came; how many commands it had.
    pub(crate) fn abandon(&mut self) -> usize {
        let held = self.held.take();
        self.db = held.as_ref().map_or(self.db, |held| held.db_before);
        held.map_or(0, |held| held.commands.len())
    }

    /// Takes one command, which came as `raw`.
    pub(crate) fn take(&mut self, raw: &[u8], args: Args<'_>, pipeline: &mut Pipeline, tally: &mut Tally) -> Result<Duty, ToolError> {
        let name = args.get(0);
        let skip = |tally: &mut Tally, reason| tally.skip(&format!("command {}", name.to_ascii_uppercase().escape_ascii()), reason);
        match CommandClass::of(args)? {
            CommandClass::Select(db) => self.db = db,
            CommandClass::Begin => self.held = Some(Held { db_before: self.db, ..Held::default() }),
            CommandClass::End => self.commit(pipeline, tally)?,
            CommandClass::Acknowledge => return Ok(Duty::Acknowledge),
            CommandClass::Nothing => {}
            CommandClass::Change => self.change(raw, name, pipeline, tally)?,
            CommandClass::Remove(key) => {
                skip(tally, "a kind of value that there is none of here");
                let mut gone = Vec::new();
                put_request(&mut gone, &[b"DEL", key]);
                self.change(&gone, name, pipeline, tally)?;
            }
            CommandClass::Tell => skip(tally, "it changes no data"),
            CommandClass::Unusable(reason) => skip(tally, reason),
        }
        Ok(Duty::None)
    }

    fn change(&mut self, raw: &[u8], name: &[u8], pipeline: &mut Pipeline, tally: &mut Tally) -> Result<(), ToolError> {
        let Some(held) = &mut self.held else { return pipeline.command(self.db, name, raw, tally) };
        if held.bytes.len() + raw.len() > TRANSACTION_BYTES_MAX {
            return Err(ToolError::new("a transaction is longer than 1 GiB"));
        }
        held.bytes.extend_from_slice(raw);
        held.commands.push(HeldCommand { end: held.bytes.len(), db: self.db, name: name.to_vec() });
        Ok(())
    }

    fn commit(&mut self, pipeline: &mut Pipeline, tally: &mut Tally) -> Result<(), ToolError> {
        let Some(held) = self.held.take() else { return Ok(()) };
        let mut from = 0;
        for command in &held.commands {
            pipeline.command(command.db, &command.name, &held.bytes[from..command.end], tally)?;
            from = command.end;
        }
        Ok(())
    }
}
