//! Decompresses the pages of a column chunk, and checks every size by which their decoder
//! allocates.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use parquet::basic::Encoding;
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::schema::types::ColumnDescPtr;
use sql_types::{Budget, Env, Error, Result};

use super::input::{BLOCK_BYTES, Input};
use super::thrift::{Struct, take, varint};
use super::{damaged, too_large};

/// Both apply after decompression.
const PAGE_BYTES_MAX: usize = 128 << 20;
const ROW_GROUP_BYTES_MAX: usize = 4 << 30;
const PAGE_HEADER_BYTES_MAX: usize = 16 << 20;
const DELTA_BLOCK_VALUES_MAX: usize = 1 << 16;
/// The most that a decoded value takes with its levels, in a vector that grows by doubling.
const VALUE_BYTES: usize = 2 * (size_of::<ByteArray>() + 4);

// The fields of `ColumnMetaData`.
const CODEC: usize = 4;
const VALUE_COUNT: usize = 5;
const CHUNK_SIZE: usize = 7;
const DATA_OFFSET: usize = 9;
const DICTIONARY_OFFSET: usize = 11;

// The fields of `PageHeader`.
const PAGE_TYPE: usize = 1;
const UNCOMPRESSED_SIZE: usize = 2;
const COMPRESSED_SIZE: usize = 3;
const CHECKSUM: usize = 4;
const DATA_HEADER: usize = 5;
const DICTIONARY_HEADER: usize = 7;
const DATA_HEADER_V2: usize = 8;

#[derive(Clone, Copy, PartialEq)]
enum Codec {
    None,
    Snappy,
    Zstd,
}

/// The memory of a column's pages. One row can span several, which all stay in memory until it has
/// been read.
pub(super) struct Usage {
    budget: Budget,
    dictionary_bytes: usize,
    last_page_bytes: usize,
}

#[derive(Clone)]
pub(super) struct PageMemory(Arc<Mutex<Usage>>);

impl PageMemory {
    pub(super) fn new(budget: Budget) -> Self {
        Self(Arc::new(Mutex::new(Usage {
            budget,
            dictionary_bytes: 0,
            last_page_bytes: 0,
        })))
    }

    pub(super) fn end_row(&self) {
        let usage = &mut *self.lock();
        usage
            .budget
            .resize(usage.dictionary_bytes + usage.last_page_bytes);
    }

    fn charge(&self, bytes: usize, is_dictionary: bool) -> Result<()> {
        let usage = &mut *self.lock();
        usage.budget.charge_bytes(bytes)?;
        *(if is_dictionary {
            &mut usage.dictionary_bytes
        } else {
            &mut usage.last_page_bytes
        }) = bytes;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the columns of a row group share.
#[derive(Clone)]
pub(super) struct RowGroup {
    pub(super) file: Arc<Input>,
    pub(super) decompressed_bytes: Arc<AtomicUsize>,
    pub(super) env: Arc<dyn Env>,
}

pub(super) struct Pages {
    group: RowGroup,
    descriptor: ColumnDescPtr,
    codec: Codec,
    /// The rest of the column chunk.
    unread: Range<usize>,
    /// A copy of the start of `unread`.
    buffer: Bytes,
    buffer_memory: Budget,
    values_left: usize,
    memory: PageMemory,
}

impl Pages {
    pub(super) fn new(
        group: RowGroup,
        chunk: &Struct,
        descriptor: ColumnDescPtr,
        memory: PageMemory,
        buffer_memory: Budget,
    ) -> Result<Self> {
        let codec = match chunk.number::<usize>(CODEC)? {
            0 => Codec::None,
            1 => Codec::Snappy,
            6 => Codec::Zstd,
            other => {
                let name = ["gzip", "LZO", "Brotli", "LZ4", "", "LZ4"]
                    .get(other - 2)
                    .unwrap_or(&"an unknown codec");
                return Err(
                    Error::unsupported(format_args!("Parquet compression with {name}"))
                        .with_hint("Use Snappy, Zstandard or none."),
                );
            }
        };
        let offset: usize = chunk
            .number(DICTIONARY_OFFSET)
            .ok()
            .filter(|offset| *offset > 0)
            .map_or_else(|| chunk.number(DATA_OFFSET), Ok)?;
        let unread = offset..offset.saturating_add(chunk.number(CHUNK_SIZE)?);
        if unread.end > group.file.len() {
            return Err(damaged("a column ends after the file"));
        }
        Ok(Self {
            group,
            descriptor,
            codec,
            unread,
            buffer: Bytes::new(),
            buffer_memory,
            values_left: chunk.number(VALUE_COUNT)?,
            memory,
        })
    }

    fn next_page(&mut self) -> Result<Option<Page>> {
        while self.values_left > 0 {
            self.group.env.check_interrupt()?;
            let encoded = self.take_encoded_page()?;
            let mut input = &encoded[..];
            let header = Struct::read(&mut input)?;
            let stored = take(&mut input, header.number(COMPRESSED_SIZE)?)?;
            if header
                .integer(CHECKSUM)
                .is_some_and(|checksum| checksum as u32 != crc32fast::hash(stored))
            {
                return Err(damaged("a page does not match its checksum"));
            }
            let page = match header.number(PAGE_TYPE)? {
                0 => self.data_page(&header, stored)?,
                2 => self.dictionary_page(&header, stored)?,
                3 => self.data_page_v2(&header, stored)?,
                _ => continue,
            };
            if !page.is_data_page() {
                return Ok(Some(page));
            } else if page.num_values() > 0 {
                self.values_left = self.values_left.saturating_sub(page.num_values() as usize);
                return Ok(Some(page));
            }
        }
        Ok(None)
    }

    /// The next page with its header.
    fn take_encoded_page(&mut self) -> Result<Bytes> {
        let header_bytes_max = self.unread.len().min(PAGE_HEADER_BYTES_MAX);
        let len = loop {
            let mut rest = &self.buffer[..];
            match Struct::read(&mut rest) {
                Ok(header) => {
                    let header_bytes = self.buffer.len() - rest.len();
                    break header_bytes.saturating_add(header.number(COMPRESSED_SIZE)?);
                }
                Err(error) if self.buffer.len() >= header_bytes_max => return Err(error),
                // A header's length is not stored.
                Err(_) => self.fill_buffer(2 * self.buffer.len())?,
            }
        };
        if len > self.unread.len() {
            return Err(damaged("a length exceeds the data"));
        } else if len > self.buffer.len() {
            self.fill_buffer(len)?;
        }
        self.unread.start += len;
        Ok(self.buffer.split_to(len))
    }

    /// Buffers at least `len` bytes, or the rest of the chunk.
    fn fill_buffer(&mut self, len: usize) -> Result<()> {
        let Range { start, end } = self.unread;
        let range = start..end.min(start + len.max(BLOCK_BYTES));
        self.buffer = Bytes::new();
        self.buffer = self.group.file.read(range, &mut self.buffer_memory)?;
        Ok(())
    }

    fn dictionary_page(&self, header: &Struct, stored: &[u8]) -> Result<Page> {
        let own = header.child(DICTIONARY_HEADER)?;
        let num_values: u32 = own.number(1)?;
        self.reserve(header, num_values as usize * size_of::<ByteArray>(), true)?;
        let buf = decompress(self.codec, stored, 0, header.number(UNCOMPRESSED_SIZE)?)?;
        Ok(Page::DictionaryPage {
            buf,
            num_values,
            encoding: encoding(&own, 2)?,
            is_sorted: false,
        })
    }

    fn data_page(&self, header: &Struct, stored: &[u8]) -> Result<Page> {
        let own = header.child(DATA_HEADER)?;
        let num_values = own.number(1)?;
        let levels = [encoding(&own, 4), encoding(&own, 3)];
        let encoding = encoding(&own, 2)?;
        self.reserve(header, self.decoder_bytes(num_values, encoding)?, false)?;
        let buf = decompress(self.codec, stored, 0, header.number(UNCOMPRESSED_SIZE)?)?;
        let mut values = &buf[..];
        for (level_encoding, _) in levels
            .into_iter()
            .zip([
                self.descriptor.max_rep_level(),
                self.descriptor.max_def_level(),
            ])
            .filter(|(_, max)| *max > 0)
        {
            level_encoding
                .ok()
                .filter(|own| *own == Encoding::RLE)
                .ok_or_else(|| Error::unsupported("this Parquet encoding of levels"))?;
            let length = take(&mut values, 4)?
                .iter()
                .rev()
                .fold(0, |length, byte| length << 8 | usize::from(*byte));
            take(&mut values, length)?;
        }
        check_delta_headers(values, encoding, num_values)?;
        Ok(Page::DataPage {
            buf,
            num_values,
            encoding,
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        })
    }

    fn data_page_v2(&self, header: &Struct, stored: &[u8]) -> Result<Page> {
        let own = header.child(DATA_HEADER_V2)?;
        let num_values = own.number(1)?;
        let num_nulls = own.number(2)?;
        let num_rows = own.number(3)?;
        let encoding = encoding(&own, 4)?;
        let def_levels_byte_len: u32 = own.number(5)?;
        let rep_levels_byte_len: u32 = own.number(6)?;
        self.reserve(header, self.decoder_bytes(num_values, encoding)?, false)?;
        let levels = def_levels_byte_len as usize + rep_levels_byte_len as usize;
        let buf = decompress(
            if own.integer(7) == Some(0) {
                Codec::None
            } else {
                self.codec
            },
            stored,
            levels,
            header.number(UNCOMPRESSED_SIZE)?,
        )?;
        check_delta_headers(&buf[levels..], encoding, num_values)?;
        let is_compressed = false;
        let statistics = None;
        Ok(Page::DataPageV2 {
            buf,
            num_values,
            encoding,
            num_nulls,
            num_rows,
            def_levels_byte_len,
            rep_levels_byte_len,
            is_compressed,
            statistics,
        })
    }

    /// The memory that decoding a row may take besides the page. All values of a page can belong to
    /// one list.
    fn decoder_bytes(&self, values: u32, encoding: Encoding) -> Result<usize> {
        let bytes_per_value = match (self.descriptor.max_rep_level(), encoding) {
            // Each element could repeat most of the page.
            (1.., Encoding::DELTA_BYTE_ARRAY) => {
                return Err(Error::unsupported(
                    "the Parquet encoding DELTA_BYTE_ARRAY in a list",
                ));
            }
            (1.., _) => VALUE_BYTES,
            (_, Encoding::DELTA_BYTE_ARRAY | Encoding::DELTA_LENGTH_BYTE_ARRAY) => {
                2 * size_of::<i32>()
            }
            _ => 0,
        };
        // This encoding copies its values, and sizes the copy by the schema.
        let width = if encoding == Encoding::BYTE_STREAM_SPLIT {
            self.descriptor.type_length().max(0) as usize
        } else {
            0
        };
        let values_per_row = if self.descriptor.max_rep_level() > 0 {
            values as usize
        } else {
            1
        };
        Ok(values as usize * bytes_per_value + values_per_row * width)
    }

    fn reserve(&self, header: &Struct, decoder_bytes: usize, is_dictionary: bool) -> Result<()> {
        let size: usize = header.number(UNCOMPRESSED_SIZE)?;
        if size > PAGE_BYTES_MAX {
            return Err(too_large("page", PAGE_BYTES_MAX));
        } else if self
            .group
            .decompressed_bytes
            .fetch_add(size, Ordering::Relaxed)
            + size
            > ROW_GROUP_BYTES_MAX
        {
            return Err(too_large("row group", ROW_GROUP_BYTES_MAX));
        }
        self.memory.charge(size + decoder_bytes, is_dictionary)
    }
}

fn encoding(header: &Struct, field: usize) -> Result<Encoding> {
    let code: i32 = header.number(field)?;
    Encoding::VARIANTS
        .iter()
        .copied()
        .find(|known| *known as i32 == code)
        .ok_or_else(|| damaged("a page has an unknown encoding"))
}

/// The first `plain` bytes are not compressed.
fn decompress(codec: Codec, mut stored: &[u8], plain: usize, size: usize) -> Result<Bytes> {
    let mut page = vec![0; size];
    let (head, rest) = page
        .split_at_mut_checked(plain)
        .ok_or_else(|| damaged("the levels of a page exceed it"))?;
    head.copy_from_slice(take(&mut stored, plain)?);
    let written = match codec {
        _ if rest.is_empty() => Some(0),
        Codec::None => (stored.len() == rest.len())
            .then(|| rest.copy_from_slice(stored))
            .map(|()| stored.len()),
        Codec::Snappy => snap::raw::Decoder::new().decompress(stored, rest).ok(),
        Codec::Zstd => zstd::bulk::decompress_to_buffer(stored, rest).ok(),
    };
    if written == Some(size - plain) {
        Ok(page.into())
    } else {
        Err(damaged("a page does not decompress to its stated size"))
    }
}

/// Checks the counts in the delta-encoded streams at the start of a page's values.
fn check_delta_headers(mut input: &[u8], encoding: Encoding, page_values: u32) -> Result<()> {
    let streams = match encoding {
        Encoding::DELTA_BINARY_PACKED | Encoding::DELTA_LENGTH_BYTE_ARRAY if !input.is_empty() => 1,
        Encoding::DELTA_BYTE_ARRAY if !input.is_empty() => 2,
        _ => 0,
    };
    for later in (0..streams).rev() {
        let block_values = varint(&mut input)?;
        let miniblocks = varint(&mut input)?;
        let count = varint(&mut input)?;
        let _first = varint(&mut input)?;
        if block_values > DELTA_BLOCK_VALUES_MAX
            || !(1..=block_values).contains(&miniblocks)
            || count > page_values as usize
        {
            return Err(damaged("a delta encoding has an invalid header"));
        }
        let mut left = if later > 0 {
            count.saturating_sub(1)
        } else {
            0
        };
        while left > 0 {
            let _minimum = varint(&mut input)?;
            for width in take(&mut input, miniblocks)? {
                take(
                    &mut input,
                    if left > 0 {
                        usize::from(*width) * (block_values / miniblocks) / 8
                    } else {
                        0
                    },
                )?;
                left = left.saturating_sub(block_values / miniblocks);
            }
        }
    }
    Ok(())
}

impl Iterator for Pages {
    type Item = Result<Page, ParquetError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}

impl PageReader for Pages {
    fn get_next_page(&mut self) -> Result<Option<Page>, ParquetError> {
        self.next_page()
            .map_err(|error| ParquetError::External(Box::new(error)))
    }

    /// The decoder peeks only to learn whether the column has ended.
    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>, ParquetError> {
        Ok((self.values_left > 0).then_some(PageMetadata {
            num_rows: None,
            num_levels: None,
            is_dict: false,
        }))
    }

    fn skip_next_page(&mut self) -> Result<(), ParquetError> {
        self.get_next_page().map(drop)
    }
}
