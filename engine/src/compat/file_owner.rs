//! The released form of [`persistence::wal::FileOwner`], which has since gained variants.

use persistence::wal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileOwner {
    Log,
    Snapshot,
    Load,
    Keeper,
}

impl FileOwner {
    pub fn token(self, number: u64) -> u64 {
        [
            wal::FileOwner::Log,
            wal::FileOwner::Snapshot,
            wal::FileOwner::Load,
            wal::FileOwner::Keeper,
        ][self as usize]
            .token(number)
    }

    pub fn of(token: u64) -> (FileOwner, u64) {
        let (owner, number) = wal::FileOwner::of(token);
        (
            [
                FileOwner::Log,
                FileOwner::Snapshot,
                FileOwner::Load,
                FileOwner::Keeper,
            ][owner as usize],
            number,
        )
    }
}
