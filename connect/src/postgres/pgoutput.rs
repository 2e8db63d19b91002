//! The messages of streaming replication, with version 1 of the pgoutput format inside.
//!
//! In version 1, PostgreSQL sends only committed transactions, whole and in commit order, so the
//! receiver need not buffer them.

use crate::error::{Error, Result};
use std::fmt;
use std::time::{Duration, SystemTime};

/// 2000-01-01 as Unix time.
const POSTGRES_EPOCH: Duration = Duration::from_secs(946_684_800);

/// A position in PostgreSQL's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lsn(pub(crate) u64);

impl Lsn {
    pub(crate) fn parse(text: &str) -> Result<Lsn> {
        let half = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
        let lsn = text
            .split_once('/')
            .and_then(|(high, low)| Some(Lsn(half(high)? << 32 | half(low)?)));
        lsn.ok_or_else(|| Error::Fatal(format!("invalid WAL position {text:?}")))
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Datum<'a> {
    Null,
    /// A TOAST value that an update left alone.
    Unchanged,
    Text(&'a str),
}

impl<'a> Datum<'a> {
    pub(crate) fn text(self) -> Option<&'a str> {
        match self {
            Datum::Text(text) => Some(text),
            Datum::Null | Datum::Unchanged => None,
        }
    }
}

#[derive(Debug, PartialEq)]
pub(crate) enum Event<'a> {
    /// Every transaction that committed before `sent` has been sent.
    Keepalive { sent: Lsn, wants_reply: bool },
    /// `commit` is where the transaction's commit record starts.
    Begin { commit: Lsn, xid: u32 },
    /// `end` is where it ends.
    Commit { end: Lsn },
    /// The names and type OIDs of the columns in the following changes.
    Relation {
        oid: u32,
        columns: Vec<(&'a str, u32)>,
    },
    /// An insert has no `old`, and a delete no `new`. An update may omit `old` if the key is the
    /// same. In `old`, columns outside the replica identity are null.
    Change {
        oid: u32,
        old: Option<Vec<Datum<'a>>>,
        new: Option<Vec<Datum<'a>>>,
    },
    /// One or more published tables were emptied.
    Truncate,
    /// The name of a type or of a replication origin.
    Ignored,
}

/// Parses the contents of one `CopyData` message.
pub(crate) fn parse(bytes: &[u8]) -> Result<Event<'_>> {
    let mut reader = Reader(bytes);
    reader
        .event()
        .filter(|_| reader.0.is_empty())
        .ok_or_else(|| Error::Fatal("PostgreSQL sent an invalid replication message".into()))
}

/// A standby status update, which lets PostgreSQL discard the WAL before `confirmed`.
pub(crate) fn status_update(confirmed: Lsn) -> Vec<u8> {
    let now_us = (SystemTime::UNIX_EPOCH + POSTGRES_EPOCH)
        .elapsed()
        .unwrap_or_default()
        .as_micros() as u64;
    [
        b"r",
        [confirmed.0, confirmed.0, confirmed.0, now_us]
            .map(u64::to_be_bytes)
            .as_flattened(),
        &[0],
    ]
    .concat()
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn event(&mut self) -> Option<Event<'a>> {
        match self.byte()? {
            b'k' => {
                let sent = self.lsn()?;
                let _time = self.take(8)?;
                Some(Event::Keepalive {
                    sent,
                    wants_reply: self.byte()? != 0,
                })
            }
            b'w' => self
                .take(24)
                .and_then(|_positions_and_time| self.logical_event()),
            _ => None,
        }
    }

    fn logical_event(&mut self) -> Option<Event<'a>> {
        Some(match self.byte()? {
            b'B' => {
                let commit = self.lsn()?;
                let _time = self.take(8)?;
                Event::Begin {
                    commit,
                    xid: self.u32()?,
                }
            }
            b'C' => {
                let _flags_and_start = self.take(9)?;
                let end = self.lsn()?;
                let _time = self.take(8)?;
                Event::Commit { end }
            }
            b'R' => {
                let oid = self.u32()?;
                let _schema = self.string()?;
                let _name = self.string()?;
                let _identity = self.byte()?;
                Event::Relation {
                    oid,
                    columns: self.list(Reader::column)?,
                }
            }
            b'I' => Event::Change {
                oid: self.u32()?,
                old: None,
                new: Some(self.tuple(b"N")?),
            },
            b'U' => {
                let oid = self.u32()?;
                let old = if self.0.starts_with(b"N") {
                    None
                } else {
                    Some(self.tuple(b"KO")?)
                };
                Event::Change {
                    oid,
                    old,
                    new: Some(self.tuple(b"N")?),
                }
            }
            b'D' => Event::Change {
                oid: self.u32()?,
                old: Some(self.tuple(b"KO")?),
                new: None,
            },
            b'T' => {
                let count = self.u32()? as usize;
                self.take(1 + 4 * count)
                    .map(|_options_and_oids| Event::Truncate)?
            }
            b'Y' | b'O' => self.take(self.0.len()).map(|_| Event::Ignored)?,
            _ => return None,
        })
    }

    fn column(&mut self) -> Option<(&'a str, u32)> {
        let _flags = self.byte()?;
        let name = self.string()?;
        let type_oid = self.u32()?;
        let _modifier = self.u32()?;
        Some((name, type_oid))
    }

    fn tuple(&mut self, tags: &[u8]) -> Option<Vec<Datum<'a>>> {
        self.byte().filter(|tag| tags.contains(tag))?;
        self.list(|reader| match reader.byte()? {
            b'n' => Some(Datum::Null),
            b'u' => Some(Datum::Unchanged),
            b't' => reader
                .u32()
                .and_then(|length| reader.text(length as usize))
                .map(Datum::Text),
            _ => None,
        })
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..u16::from_be_bytes(self.array()?))
            .map(|_| item(self))
            .collect()
    }

    fn string(&mut self) -> Option<&'a str> {
        self.text(self.0.iter().position(|byte| *byte == 0)? + 1)?
            .strip_suffix('\0')
    }

    fn text(&mut self, length: usize) -> Option<&'a str> {
        str::from_utf8(self.take(length)?).ok()
    }

    fn lsn(&mut self) -> Option<Lsn> {
        self.array().map(u64::from_be_bytes).map(Lsn)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn byte(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }
}
