//! Versioned keys. Reads are retried; a write whose reply is lost fails with `UNKNOWN`.

use std::sync::Arc;
use std::time::Duration;

use redis::{FromRedisValue, ParsingError, Value, cmd};

use crate::Result;
use crate::transport::{Transport, millis, option};

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision of this version.
    pub mod_revision: i64,
    /// The number of writes since the key was created.
    pub version: i64,
    /// The ID of the key's lease, or 0.
    pub lease: i64,
}

impl FromRedisValue for Entry {
    fn from_redis_value(reply: Value) -> std::result::Result<Entry, ParsingError> {
        let (key, value, create_revision, mod_revision, version, lease) =
            redis::from_redis_value(reply)?;
        Ok(Entry {
            key,
            value,
            create_revision,
            mod_revision,
            version,
            lease,
        })
    }
}

/// A condition of a transaction. For a missing key, the numbers are 0 and a comparison of the value
/// is false.
#[derive(Clone, Debug)]
pub struct Comparison {
    key: Vec<u8>,
    operator: Operator,
    operand: Operand,
}

impl Comparison {
    /// Compares the key's field that `operand` names with the operand's value.
    pub fn new(key: impl Into<Vec<u8>>, operator: Operator, operand: Operand) -> Comparison {
        Comparison {
            key: key.into(),
            operator,
            operand,
        }
    }
}

/// How a key's field relates to an operand.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the names are sufficient")]
pub enum Operator {
    Equal,
    NotEqual,
    Less,
    Greater,
}

/// A field of an [`Entry`], and the value to compare it with.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "`Entry` documents the fields")]
pub enum Operand {
    Value(Vec<u8>),
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Lease(i64),
}

/// A change in a transaction.
#[derive(Clone, Debug)]
pub struct Write {
    key: Vec<u8>,
    value: Option<Vec<u8>>,
}

impl Write {
    /// Sets a key.
    pub fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Write {
        Write {
            key: key.into(),
            value: Some(value.into()),
        }
    }

    /// Deletes a key.
    pub fn delete(key: impl Into<Vec<u8>>) -> Write {
        Write {
            key: key.into(),
            value: None,
        }
    }
}

/// A counter's bounds and lifetime.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counter {
    /// The lowest allowed value.
    pub min: Option<i64>,
    /// The highest allowed value.
    pub max: Option<i64>,
    /// Starts when the key is created.
    pub ttl: Option<Duration>,
}

/// A namespace's versioned keys.
#[derive(Clone)]
pub struct Keys {
    pub(crate) transport: Arc<Transport>,
}

impl Keys {
    /// Reads a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        self.transport
            .call(cmd("KV.GET").arg(key.as_ref()), true)
            .await
    }

    /// Reads a key as it was at a revision.
    pub async fn get_at(&self, key: impl AsRef<[u8]>, revision: i64) -> Result<Option<Entry>> {
        self.transport
            .call(
                cmd("KV.GET").arg(key.as_ref()).arg("REV").arg(revision),
                true,
            )
            .await
    }

    /// Returns the new revision.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64> {
        self.put_leased(key, value, 0).await
    }

    /// Like [`Keys::put`], and the key is deleted when the lease with this ID ends.
    pub async fn put_leased(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: i64,
    ) -> Result<i64> {
        let lease = option("LEASE", (lease != 0).then_some(lease));
        let (revision, _): (i64, Value) = self
            .transport
            .call(
                cmd("KV.PUT")
                    .arg(key.as_ref())
                    .arg(value.as_ref())
                    .arg(lease),
                false,
            )
            .await?;
        Ok(revision)
    }

    /// Returns whether the key existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        let (_, count, _): (i64, u64, Value) = self
            .transport
            .call(cmd("KV.DEL").arg(key.as_ref()), false)
            .await?;
        Ok(count > 0)
    }

    /// Returns the number of keys deleted.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64> {
        let (_, count, _): (i64, u64, Value) = self
            .transport
            .call(cmd("KV.DEL").arg(prefix.as_ref()).arg("PREFIX"), false)
            .await?;
        Ok(count)
    }

    /// Returns the new value, or fails with `BOUNDS`.
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: i64, counter: Counter) -> Result<i64> {
        let options = (
            ("BY", by),
            option("MIN", counter.min),
            option("MAX", counter.max),
            option("TTL", counter.ttl.map(millis)),
        );
        let (_, value): (i64, i64) = self
            .transport
            .call(cmd("KV.INCR").arg(key.as_ref()).arg(options), false)
            .await?;
        Ok(value)
    }

    /// Applies the writes atomically. Returns the revision, or `None` if a condition is false.
    pub async fn transact(
        &self,
        conditions: &[Comparison],
        writes: &[Write],
    ) -> Result<Option<i64>> {
        let mut command = cmd("KV.TXN");
        for (
            index,
            Comparison {
                key,
                operator,
                operand,
            },
        ) in conditions.iter().enumerate()
        {
            let operator = match operator {
                Operator::Equal => "=",
                Operator::NotEqual => "!=",
                Operator::Less => "<",
                Operator::Greater => ">",
            };
            command.arg(if index == 0 { "IF" } else { "AND" });
            match operand {
                Operand::Value(value) => command.arg(("VALUE", key, operator, value)),
                Operand::Version(number) => command.arg(("VERSION", key, operator, number)),
                Operand::CreateRevision(number) => command.arg(("CREATE", key, operator, number)),
                Operand::ModRevision(number) => command.arg(("MOD", key, operator, number)),
                Operand::Lease(number) => command.arg(("LEASE", key, operator, number)),
            };
        }
        command.arg("THEN");
        for Write { key, value } in writes {
            command
                .arg(if value.is_some() { "PUT" } else { "DEL" })
                .arg(key)
                .arg(value);
        }
        let (revision, succeeded, _): (i64, bool, Value) =
            self.transport.call(&command, false).await?;
        Ok(succeeded.then_some(revision))
    }

    /// Returns a revision and all entries under a prefix at that revision.
    pub async fn range(&self, prefix: impl AsRef<[u8]>) -> Result<(i64, Vec<Entry>)> {
        type Page = (i64, Value, Value, Vec<Entry>, Option<Vec<u8>>);
        let prefix = prefix.as_ref();
        let (revision, _, _, mut entries, mut cursor): Page = self
            .transport
            .call(cmd("KV.RANGE").arg(prefix).arg("PREFIX"), true)
            .await?;
        while let Some(start) = cursor {
            let rest = (start, "TO", prefix_end(prefix), "REV", revision);
            let (_, _, _, page, next): Page =
                self.transport.call(cmd("KV.RANGE").arg(rest), true).await?;
            entries.extend(page);
            cursor = next;
        }
        Ok((revision, entries))
    }
}

/// The first key after those with the prefix. A single zero byte means that there is none.
fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    prefix
        .iter()
        .rposition(|byte| *byte != 0xff)
        .map_or(vec![0], |last| {
            [&prefix[..last], &[prefix[last] + 1]].concat()
        })
}
