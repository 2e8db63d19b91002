//! Lock modes and their conflicts.
//!
//! These are PostgreSQL's eight table lock modes. Its four row lock modes conflict with each other
//! exactly as four of those do, so one table serves both, and those four have their row names.

use store::{Args, Error, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// `ACCESS SHARE` on a table.
    KeyShare,
    RowShare,
    RowExclusive,
    /// `SHARE UPDATE EXCLUSIVE` on a table.
    NoKeyUpdate,
    Share,
    ShareRowExclusive,
    Exclusive,
    /// `ACCESS EXCLUSIVE` on a table.
    Update,
}

impl Mode {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Mode> {
        Ok(match args.bytes("mode")? {
            b"KEYSHARE" => Mode::KeyShare,
            b"SHARE" => Mode::Share,
            b"NOKEYUPDATE" => Mode::NoKeyUpdate,
            b"UPDATE" => Mode::Update,
            b"ROWSHARE" => Mode::RowShare,
            b"ROWEXCLUSIVE" => Mode::RowExclusive,
            b"SHAREROWEXCLUSIVE" => Mode::ShareRowExclusive,
            b"EXCLUSIVE" => Mode::Exclusive,
            _ => return Err(Error::syntax("unknown lock mode")),
        })
    }

    pub(super) fn conflicts_with(self, other: Mode) -> bool {
        self.conflicts() & (1 << other as u8) != 0
    }

    /// Whether it conflicts with every mode that `other` conflicts with.
    pub(super) fn covers(self, other: Mode) -> bool {
        other.conflicts() & !self.conflicts() == 0
    }

    /// A bit for each mode that it conflicts with. The lowest is that of the first variant.
    fn conflicts(self) -> u8 {
        match self {
            Mode::KeyShare => 0b1000_0000,
            Mode::RowShare => 0b1100_0000,
            Mode::RowExclusive => 0b1111_0000,
            Mode::NoKeyUpdate => 0b1111_1000,
            Mode::Share => 0b1110_1100,
            Mode::ShareRowExclusive => 0b1111_1100,
            Mode::Exclusive => 0b1111_1110,
            Mode::Update => 0b1111_1111,
        }
    }
}
