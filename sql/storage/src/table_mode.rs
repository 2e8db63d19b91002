//! The modes of locks on the keys that stand for tables.

/// PostgreSQL's table lock modes, in the order of its numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "they have the names of `LOCK TABLE`")]
pub enum TableMode {
    AccessShare,
    RowShare,
    RowExclusive,
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    AccessExclusive,
}

impl TableMode {
    /// Its name in `SQL.LOCK`. Four modes have those of the row locks that conflict alike.
    pub(crate) fn keyword(self) -> &'static str {
        match self {
            TableMode::AccessShare => "KEYSHARE",
            TableMode::RowShare => "ROWSHARE",
            TableMode::RowExclusive => "ROWEXCLUSIVE",
            TableMode::ShareUpdateExclusive => "NOKEYUPDATE",
            TableMode::Share => "SHARE",
            TableMode::ShareRowExclusive => "SHAREROWEXCLUSIVE",
            TableMode::Exclusive => "EXCLUSIVE",
            TableMode::AccessExclusive => "UPDATE",
        }
    }
}
