//! Lines through the streams of all cores that no command over several cores crosses: what a crash takes back ends at the last of them.
//!
//! Where a period is the strongest promise, keys are not held until every part of a command is durable, and a crash that leaves only
//! some of the parts ends the streams there. What came behind goes with them, and with it parts of other commands, whose streams then
//! end earlier still: without a line nothing bounds how far back that goes (see `docs/internals/persistence.md`).
//!
//! Core 0 draws a line when somebody asks: it lets all cores finish the commands whose parts they are having made and begin no others
//! ([`BarrierStep::Pause`], [`BarrierStep::Quiet`]); then every core notes where its stream stands ([`BarrierStep::Draw`]), goes on, and says
//! when it is durable up to there ([`BarrierStep::Durable`]). When all have, it is safe, and so is all before it ([`BarrierStep::Safe`]).
//! The pause is two messages each way between cores, once in three eighths of the period at most, and only while there are such
//! commands. Nothing else waits for it.

use crate::persistence::wal::policy::Level;

/// What cores say to each other about a line, by its number. The first three go to core 0 and come from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BarrierStep {
    /// To core 0: something here needs a line.
    Want,
    /// Begin no work that would cross it.
    Pause(u64),
    /// To core 0: none is under way here.
    Quiet(u64),
    /// It is here; go on.
    Draw(u64),
    /// To core 0: this core's stream is durable up to it.
    Durable(u64),
    /// Every stream is.
    Safe(u64),
}

/// How long after an entry that a crash could cut at a line should be drawn, in nanoseconds: early enough that two syncs which take a
/// quarter of the period each do not make anybody wait.
pub(crate) fn line_after_ns(levels: impl Iterator<Item = Level>) -> u64 {
    let periods = levels.filter_map(|level| if let Level::Periodic { ms } = level { Some(u64::from(ms) * 375_000) } else { None });
    // Where no period is promised any more, whoever waits asks for it.
    periods.min().unwrap_or(0)
}
