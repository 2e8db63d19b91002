//! Point reads and scans, merged with the transaction's own writes.

use super::{BATCH_KEYS_MAX, PIPELINED_KEYS_MAX, Transaction};
use crate::KeyRange;
use crate::link::Delivery;
use crate::range::successor;
use crate::resp::{Args, Reply, malformed, pack, take_packed};
use crate::write_buffer::spill::{Merge, Source, Span};
use bytes::{Buf, Bytes};
use sql_types::Result;

type Page = Vec<(Bytes, Bytes)>;

/// A page ends with the own write that reaches this size, as a reply of the engine does.
const OWN_PAGE_BYTES: usize = 256 << 10;

/// Keys and values in one buffer.
pub struct PackedPage(Bytes);

impl PackedPage {
    /// In the order of the scan.
    pub fn rows(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut packed = &self.0[..];
        std::iter::from_fn(move || take_packed(&mut packed).zip(take_packed(&mut packed)))
    }
}

/// The data that a read sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum View {
    /// The snapshot and the published writes.
    #[default]
    Statement,
    /// The newest committed data and all own writes.
    Latest,
}

/// How to scan.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScanOptions {
    /// The data to see.
    pub view: View,
    /// Descending key order.
    pub reverse: bool,
    /// The number of rows that the caller expects to need, or zero.
    pub first_page: usize,
}

/// A scan in progress. It must end before the next statement starts.
pub struct Scan {
    transaction: Transaction,
    remaining: KeyRange,
    options: ScanOptions,
    page_keys: usize,
    sees_own_writes: bool,
}

impl Transaction {
    /// Reads any number of keys.
    pub async fn get(&self, keys: &[Bytes], view: View) -> Result<Vec<Option<Bytes>>> {
        self.take_guards().await?;
        let mut values = vec![None; keys.len()];
        let mut missing = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            let state = self.open_state()?;
            if let Some(own) = state.writes.get(key, view)? {
                values[index] = own;
            } else if !state.is_known_empty(key) {
                missing.push(index);
            }
        }
        self.count_reads(missing.len());
        let may_read_ahead = view == View::Statement && self.state().read_ahead.is_allowed;
        if let ([key], [_], true) = (keys, &missing[..], may_read_ahead)
            && let Some(value) = Box::pin(self.get_ahead(key)).await?
        {
            values[0] = value;
            return Ok(values);
        }
        let mut missing = missing.into_iter();
        while !missing.as_slice().is_empty() {
            let (count, place) =
                self.next_batch(missing.as_slice().iter().map(|index| &keys[*index]));
            let batch = missing.as_slice().iter().take(count);
            let args = batch.fold(Args::of(&[]).flag(view == View::Latest), |args, index| {
                args.arg(&keys[*index])
            });
            for (value, index) in self
                .request(place, "SQL.GET", &args, Delivery::Immediate)
                .await?
                .list()?
                .into_iter()
                .zip(&mut missing)
            {
                // Not before the reply, which may reveal that the statement was planned for a table
                // that has been dropped.
                self.state().note_read(view, || KeyRange::key(&keys[index]));
                values[index] = value.optional(Reply::bytes)?;
            }
        }
        Ok(values)
    }

    /// Like [`Transaction::get`], without the transaction's own writes. A serializable commit does
    /// not depend on these keys.
    pub async fn get_committed(&self, keys: &[Bytes], view: View) -> Result<Vec<Option<Bytes>>> {
        self.count_reads(keys.len());
        let mut values = Vec::with_capacity(keys.len());
        while values.len() < keys.len() {
            let (count, place) = self.next_batch(keys[values.len()..].iter());
            let batch = keys[values.len()..].iter().take(count);
            let args = batch.fold(Args::of(&[]).flag(view == View::Latest), |args, key| {
                args.arg(key)
            });
            for value in self
                .request(place, "SQL.GET", &args, Delivery::Pipelined)
                .await?
                .list()?
            {
                values.push(value.optional(Reply::bytes)?);
            }
        }
        Ok(values)
    }

    /// Whether a serializable transaction depends on the key's value in its snapshot.
    pub fn has_read(&self, key: &[u8]) -> bool {
        self.state().reads.contains(key)
    }

    /// Makes a serializable commit depend on a key whose value the caller has cached.
    pub fn note_read(&self, key: impl FnOnce() -> Bytes) {
        self.state()
            .note_read(View::Statement, || KeyRange::key(&key()));
    }

    /// Starts a scan without any I/O.
    pub fn scan(&self, mut range: KeyRange, options: ScanOptions) -> Scan {
        // The engine keeps the catalog version under the empty key.
        range.start = range.start.max(Bytes::from_static(&[0]));
        let page_keys = if options.first_page == 0 {
            BATCH_KEYS_MAX
        } else {
            options.first_page.min(BATCH_KEYS_MAX)
        };
        Scan {
            transaction: self.clone(),
            remaining: range,
            options,
            page_keys,
            sees_own_writes: true,
        }
    }

    /// Scans the snapshot without the transaction's own writes.
    pub fn scan_committed(&self, range: KeyRange) -> Scan {
        Scan {
            sees_own_writes: false,
            ..self.scan(range, ScanOptions::default())
        }
    }
}

impl Scan {
    /// The next keys and values. Never an empty page.
    pub async fn next_page(&mut self) -> Result<Option<Page>> {
        let Some(PackedPage(mut packed)) = self.next_packed_page().await? else {
            return Ok(None);
        };
        let mut page = Vec::new();
        while !packed.is_empty() {
            page.push((unpack(&mut packed)?, unpack(&mut packed)?));
        }
        Ok(Some(page))
    }

    /// Like [`Scan::next_page`], for a caller that only borrows the rows.
    pub async fn next_packed_page(&mut self) -> Result<Option<PackedPage>> {
        self.transaction.take_guards().await?;
        while self.remaining.start < self.remaining.end {
            let mut window = self.window()?;
            let stored = self.fetch(&mut window).await?;
            let page = if self.sees_own_writes {
                self.overlay(stored, &window)?
            } else {
                stored
            };
            if self.options.reverse {
                self.remaining.end = window.start;
            } else {
                self.remaining.start = window.end;
            }
            self.page_keys = (self.page_keys * 8).min(BATCH_KEYS_MAX);
            if !page.0.is_empty() {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }

    /// The next part of the range, with a bounded number of own writes.
    fn window(&self) -> Result<KeyRange> {
        let mut window = self.remaining.clone();
        let state = self.transaction.open_state()?;
        let span = Span::new(&self.remaining, self.options.reverse);
        let mut own = Merge::new(span);
        state.writes.add_to(&mut own, span, self.options.view)?;
        let mut count = 0;
        let mut bytes = 0;
        while let Some((key, value)) = own.current() {
            count += 1;
            bytes += key.len() + value.map_or(0, <[u8]>::len);
            if count > self.page_keys || bytes >= OWN_PAGE_BYTES {
                self.end_at(&mut window, &Bytes::copy_from_slice(key));
                break;
            }
            own.advance()?;
        }
        Ok(window)
    }

    fn end_at(&self, window: &mut KeyRange, last: &Bytes) {
        if self.options.reverse {
            window.start = last.clone()
        } else {
            window.end = successor(last)
        }
    }

    /// Reads a page, and narrows the window to the keys that it covers.
    async fn fetch(&self, window: &mut KeyRange) -> Result<PackedPage> {
        let ScanOptions { view, reverse, .. } = self.options;
        if self
            .transaction
            .state()
            .empty_ranges
            .iter()
            .any(|empty| empty.start <= window.start && window.end <= empty.end)
        {
            tokio::task::consume_budget().await;
            return Ok(PackedPage(Bytes::new()));
        }
        let args = Args::of(&[])
            .flag(view == View::Latest)
            .arg(&window.start)
            .arg(&window.end)
            .flag(reverse)
            .number(self.page_keys);
        let delivery = if self.page_keys <= PIPELINED_KEYS_MAX {
            Delivery::Immediate
        } else {
            Delivery::Exclusive
        };
        let place = self.transaction.0.database.place_of(&window.start);
        let [packed, last] = self
            .transaction
            .request(place, "SQL.SCAN", &args, delivery)
            .await?
            .fields()?;
        if let Some(last) = last.optional(Reply::bytes)? {
            self.end_at(window, &last);
        }
        self.transaction.state().note_read(view, || window.clone());
        let page = PackedPage(packed.bytes()?);
        self.transaction.count_reads(page.rows().count());
        Ok(page)
    }

    fn overlay(&self, stored: PackedPage, window: &KeyRange) -> Result<PackedPage> {
        let state = self.transaction.state();
        if !state.writes.overlaps(window) {
            return Ok(stored);
        }
        let span = Span::new(window, self.options.reverse);
        let mut merge = Merge::new(span);
        let stored_rows = stored.rows().map(|(key, value)| (key, Some(value)));
        merge.add(Source::of(Box::new(stored_rows)));
        state.writes.add_to(&mut merge, span, self.options.view)?;
        let mut packed = Vec::new();
        while let Some((key, value)) = merge.current() {
            if let Some(value) = value {
                pack(&mut packed, key);
                pack(&mut packed, value);
            }
            merge.advance()?;
        }
        Ok(PackedPage(packed.into()))
    }
}

pub(crate) fn unpack(packed: &mut Bytes) -> Result<Bytes> {
    let len = packed.try_get_u32().map_err(|_| malformed())? as usize;
    if len <= packed.len() {
        Ok(packed.split_to(len))
    } else {
        Err(malformed())
    }
}
