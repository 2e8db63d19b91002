//! The Bloom filter value type, and the two forms in which Redis exchanges one: an RDB module
//! value, and the header of `BF.SCANDUMP`.

use super::{BYTES_MAX, Filter, LAYERS_MAX, Layer, Options};
use crate::collection::PackLimits;
use crate::rdb::{self, Encoder, ModuleItem};
use crate::storage::heap::Heap;
use crate::storage::record::Kind;
use crate::value::string::NeverLarge;
use crate::value::{Stored, Type, UnpackContext, ValueType};
use std::io::{self, Write};

/// The RDB encodings with options, and with an expansion rate.
const VERSION_WITH_OPTIONS: u64 = 2;
const VERSION: u64 = 4;
/// The expansion rate before [`VERSION`].
const EXPANSION_ORIGINAL: u64 = 2;

pub(crate) struct BloomType;

impl ValueType for BloomType {
    type Large = NeverLarge;

    const KIND: Kind = Kind::Bloom;
    const EXTENSION_CODE: Option<u64> = Some(2);
    const RDB_MODULE: Option<u64> = Some(rdb::module_id(b"MBbloom--", VERSION));

    fn is_valid(packed: &[u8]) -> bool {
        Filter::is_valid(packed)
    }

    fn fits(_: &[u8], _: &PackLimits) -> bool {
        true
    }

    fn unpack(_: &[u8], _: UnpackContext<'_>) -> NeverLarge {
        unreachable!("a filter always fits in its record")
    }

    fn pack(large: &NeverLarge, _: &Heap) -> Vec<u8> {
        match *large {}
    }

    fn encoding(_: Stored<'_>) -> &'static str {
        "raw"
    }

    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        let filter = Filter::trusted(packed);
        out.module_unsigned(filter.len());
        out.module_unsigned(filter.layers().count() as u64);
        out.module_unsigned(filter.options().flags);
        out.module_unsigned(filter.options().expansion);
        for placed in filter.layers() {
            let layer = placed.layer;
            out.module_unsigned(layer.capacity);
            out.module_double(layer.error);
            out.module_unsigned(layer.hashes);
            out.module_double(layer.bits_per_item);
            out.module_unsigned(layer.bytes as u64 * 8);
            out.module_unsigned(layer.log2_bits);
            out.module_string(&packed[placed.bits()]);
            out.module_unsigned(layer.len);
        }
    }

    fn decode_rdb_module(version: u64, items: Vec<ModuleItem>) -> Option<Vec<u8>> {
        use ModuleItem::{Double, String, Unsigned};
        let [
            Unsigned(_len),
            Unsigned(layer_count),
            Unsigned(flags),
            rest @ ..,
        ] = &items[..]
        else {
            return None;
        };
        let (expansion, rest) = match (version, rest) {
            (VERSION, [Unsigned(expansion), rest @ ..]) => (*expansion, rest),
            (VERSION_WITH_OPTIONS..VERSION, rest) => (EXPANSION_ORIGINAL, rest),
            _ => return None,
        };
        let (layers, []) = rest.as_chunks::<8>() else {
            return None;
        };
        let flags = *flags;
        let mut packed = Options { flags, expansion }.encode();
        for items in layers {
            let [
                Unsigned(capacity),
                Double(error),
                Unsigned(hashes),
                Double(bits_per_item),
                Unsigned(bit_count),
                Unsigned(log2_bits),
                String(bits),
                Unsigned(len),
            ] = items
            else {
                return None;
            };
            let layer = Layer {
                len: *len,
                capacity: *capacity,
                error: *error,
                bits_per_item: *bits_per_item,
                hashes: *hashes,
                log2_bits: *log2_bits,
                bytes: bits.len(),
            };
            if !layer.has_bit_count(*bit_count) {
                return None;
            }
            packed.extend_from_slice(&layer.encode());
            packed.extend_from_slice(bits);
        }
        (layers.len() as u64 == *layer_count && Filter::is_valid(&packed)).then_some(packed)
    }
}

impl Layer {
    /// Whether Redis's count of the bits agrees with their size. Old versions left it at zero for a
    /// power of two.
    fn has_bit_count(&self, bit_count: u64) -> bool {
        let is_implied = bit_count == 0 && self.log2_bits > 0;
        is_implied || (self.bytes as u64).checked_mul(8) == Some(bit_count)
    }
}

impl Filter<'_> {
    /// The first chunk of `BF.SCANDUMP`: everything but the bits.
    pub(crate) fn scandump_header(self) -> Vec<u8> {
        let Options { flags, expansion } = self.options();
        let mut header = self.len().to_le_bytes().to_vec();
        for number in [self.layers().count() as u64, flags, expansion] {
            header.extend((number as u32).to_le_bytes());
        }
        for layer in self.layers().map(|placed| placed.layer) {
            let bytes = layer.bytes as u64;
            let floats = [layer.error, layer.bits_per_item].map(f64::to_bits);
            for number in [bytes, bytes * 8, layer.len].into_iter().chain(floats) {
                header.extend(number.to_le_bytes());
            }
            header.extend((layer.hashes as u32).to_le_bytes());
            header.extend(layer.capacity.to_le_bytes());
            header.push(layer.log2_bits as u8);
        }
        header
    }

    /// The inverse of [`Filter::scandump_header`], for untrusted bytes.
    pub(crate) fn parse_scandump_header(mut header: &[u8]) -> Option<(Options, Vec<Layer>)> {
        let mut take = |bytes: usize| {
            let mut number = [0; 8];
            number[..bytes].copy_from_slice(header.split_off(..bytes)?);
            Some(u64::from_le_bytes(number))
        };
        let len = take(8)?;
        let layer_count = take(4).filter(|count| (1..=LAYERS_MAX as u64).contains(count))?;
        let options = Options {
            flags: take(4)?,
            expansion: take(4)?,
        };
        let mut layers = Vec::new();
        for _ in 0..layer_count {
            let bytes = usize::try_from(take(8)?).ok()?;
            let bit_count = take(8)?;
            let layer = Layer {
                bytes,
                len: take(8)?,
                error: f64::from_bits(take(8)?),
                bits_per_item: f64::from_bits(take(8)?),
                hashes: take(4)?,
                capacity: take(8)?,
                log2_bits: take(1)?,
            };
            if !layer.is_valid() || !layer.has_bit_count(bit_count) {
                return None;
            }
            layers.push(layer);
        }
        let bytes = Options::BYTES + layers.iter().map(Layer::packed_bytes).sum::<usize>();
        let is_consistent = len == layers.iter().map(|layer| layer.len).sum::<u64>();
        (header.is_empty() && options.is_valid() && is_consistent && bytes <= BYTES_MAX)
            .then_some((options, layers))
    }
}

/// A filter outside a shard, for the tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedFilter(Vec<u8>);

impl OwnedFilter {
    /// `packed` must be valid.
    pub(crate) fn from_packed(packed: Vec<u8>) -> OwnedFilter {
        OwnedFilter(packed)
    }

    /// Bytes that are equal only for equal filters.
    pub fn packed(&self) -> &[u8] {
        &self.0
    }

    /// The `DUMP` payload.
    pub fn dump(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        rdb::encode(Type::Bloom, &self.0, &mut payload);
        payload
    }

    /// Writes it to an RDB file, with an optional expiry time in Unix milliseconds.
    pub fn write_rdb(
        &self,
        writer: &mut rdb::Writer<impl Write>,
        key: &[u8],
        expires_at_ms: Option<u64>,
    ) -> io::Result<()> {
        writer.key(Type::Bloom, key, &self.0, expires_at_ms)
    }
}
