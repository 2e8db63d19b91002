//! Encodings on which Redis and Valkey versions disagree.
//!
//! - A listpack string of 16,378, 2,097,146 or 268,435,450 bytes has a back-length that is one byte
//!   shorter since Redis 8.8 and Valkey 9.1. The RDB version does not tell the forms apart, and a
//!   server crashes when it reads the form it does not write. Only streams are affected, because
//!   Corewheel writes no other type as a listpack.
//! - Hashes with field expiry are type 24 in Redis and type 22 in Valkey.
//! - Older servers and Valkey cannot read a stream's idempotent producers.

use super::listpack::BackLength;
use super::{Collection, Encoder, decode, encode_text_plain, stream};
use crate::collection::hash::TimedHashType;
use crate::storage::record::Kind;
use crate::value::{Type, ValueType};

/// The server that will read an RDB file or a `DUMP` payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Redis before 8.8 and Valkey before 9.0.
    #[default]
    Redis7,
    /// Redis 8.8 and later.
    Redis8_8,
    /// Valkey 9.0.
    Valkey9_0,
    /// Valkey 9.1 and later.
    Valkey9_1,
}

impl Dialect {
    /// The dialect of `redis` or `valkey` at a `MAJOR.MINOR[.PATCH]` version.
    pub fn of(server: &str, version: &str) -> Option<Dialect> {
        let mut numbers = version.split('.').map(|number| number.parse::<u32>().ok());
        let version = (numbers.next()??, numbers.next()??);
        match server {
            "redis" if version >= (8, 8) => Some(Dialect::Redis8_8),
            "valkey" if version >= (9, 1) => Some(Dialect::Valkey9_1),
            "valkey" if version >= (9, 0) => Some(Dialect::Valkey9_0),
            "redis" | "valkey" => Some(Dialect::Redis7),
            _ => None,
        }
    }

    /// Whether a payload from our `DUMP` is encoded differently in some dialect.
    pub fn matters_for(payload: &[u8]) -> bool {
        match payload.first() {
            Some(&(TimedHashType::RDB_TYPE | stream::TYPE_WITH_PRODUCERS)) => true,
            Some(&(stream::TYPE_WRITTEN | stream::TYPE_WITH_ACTIVE_TIMES)) => {
                let is_ambiguous = |stream: Collection<'_>| stream.depends_on_dialect();
                decode(payload).is_ok_and(|value| value.collection().is_some_and(is_ambiguous))
            }
            _ => false,
        }
    }

    pub(crate) fn is_valkey(self) -> bool {
        matches!(self, Dialect::Valkey9_0 | Dialect::Valkey9_1)
    }

    pub(super) fn back_length(self) -> BackLength {
        if matches!(self, Dialect::Redis8_8 | Dialect::Valkey9_1) {
            BackLength::Minimal
        } else {
            BackLength::Padded
        }
    }
}

impl Collection<'_> {
    /// Whether no single encoding of this value is readable by every server.
    pub fn depends_on_dialect(&self) -> bool {
        self.value_type() == Type::TimedHash
            || (self.kind() == Kind::Stream && stream::is_ambiguous(self.packed()))
    }

    /// Whether it is a stream with state that only [`Dialect::Redis8_8`] keeps.
    pub fn has_producers(&self) -> bool {
        self.kind() == Kind::Stream && stream::has_producers(self.packed())
    }

    /// Appends a `RESTORE` payload in the given dialect.
    pub fn encode_for(&self, dialect: Dialect, out: &mut Vec<u8>) {
        Encoder::new(dialect, out).payload(self.value_type(), self.packed());
    }

    /// Like [`Collection::encode_for`], but faster, because it does not compress.
    pub fn encode_plain_for(&self, dialect: Dialect, out: &mut Vec<u8>) {
        let mut encoder = Encoder::new(dialect, out);
        encoder.text = encode_text_plain;
        encoder.payload(self.value_type(), self.packed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EntryId;
    use crate::rdb::Decoded;

    #[test]
    fn both_back_length_forms_are_written_and_read() {
        for (length, differs) in [
            (16_377, false),
            (16_378, true),
            (16_379, false),
            (2_097_146, true),
        ] {
            let value = Decoded::stream(&[(
                EntryId { ms: 1, seq: 1 },
                vec![b"f".to_vec(), vec![b'x'; length]],
            )])
            .unwrap();
            let [old, new] = [Dialect::Redis7, Dialect::Valkey9_1].map(|dialect| {
                let mut payload = Vec::new();
                value
                    .collection()
                    .unwrap()
                    .encode_for(dialect, &mut payload);
                assert!(
                    decode(&payload).as_ref() == Ok(&value),
                    "{length} {dialect:?}"
                );
                payload
            });
            assert_eq!(
                (old != new, Dialect::matters_for(&old)),
                (differs, differs),
                "{length}"
            );
        }
    }
}
