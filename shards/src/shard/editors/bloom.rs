//! Reads, creates and edits a Bloom filter.

use crate::collection::WrongKind;
use crate::key::{Db, Key};
use crate::shard::{Expiry, Shard};
use crate::value::Type;
use crate::value::bloom::{Filter, Layer, Options};

impl Shard {
    /// Looks up a filter without side effects. `None` if the key does not exist.
    ///
    /// # Errors
    /// If the key holds another type.
    pub(crate) fn peek_filter(
        &self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Result<Option<Filter<'_>>, WrongKind> {
        match self.live_record(db, key, now) {
            None => Ok(None),
            Some(record) if Type::of(record) == Type::Bloom => {
                Ok(Some(Filter::trusted(Type::Bloom.split(record.value()).1)))
            }
            Some(_) => Err(WrongKind),
        }
    }

    /// Like [`Shard::peek_filter`], but counts a hit or a miss and marks the key as used.
    pub(crate) fn read_filter(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Result<Option<Filter<'_>>, WrongKind> {
        self.read_handle(db, key, now);
        self.peek_filter(db, key, now)
    }

    /// Creates a filter whose bits are clear. The key must not exist.
    pub(crate) fn create_filter(
        &mut self,
        db: Db,
        key: &Key<'_>,
        (options, layers): (Options, &[Layer]),
        now: u64,
    ) {
        assert!(!layers.is_empty());
        // The layers are added in place, because building them first would copy all bits.
        let head = (Type::Bloom, options.encode().into());
        self.put_value(db, key, head, Expiry::Never, now);
        for layer in layers {
            self.add_filter_layer(db, key, layer, now);
        }
    }

    /// Appends a layer whose bits are clear to the filter at `key`.
    pub(crate) fn add_filter_layer(&mut self, db: Db, key: &Key<'_>, layer: &Layer, now: u64) {
        let end = self.value_bytes(db, key, now);
        let value = self.resize(db, key, end + layer.packed_bytes(), now);
        value[end..][..Layer::HEAD_BYTES].copy_from_slice(&layer.encode());
    }

    /// The packed form of the filter at `key`, for a change in place.
    pub(crate) fn edit_filter(&mut self, db: Db, key: &Key<'_>, now: u64) -> &mut [u8] {
        let len = self.value_bytes(db, key, now);
        let value = self.resize(db, key, len, now);
        let prefix_bytes = Type::Bloom.split(value).0.len();
        &mut value[prefix_bytes..]
    }
}
