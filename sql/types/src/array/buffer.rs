//! An array that is edited in place, in amortized constant time for each element.

use std::sync::Arc;

use super::{Dimension, ShapedArray};
use crate::Datum;
use crate::limits::check_size;

/// The last subscript that an array can have.
const SUBSCRIPT_MAX: i64 = i32::MAX as i64 - 1;

/// An array that is not empty. If it has one dimension, it has spare capacity.
#[derive(Clone)]
pub struct ArrayBuffer {
    /// The items, followed by a NULL for each spare position.
    items: Arc<[Datum]>,
    length: usize,
    dimensions: Vec<Dimension>,
    /// The memory of the value, without the spare positions.
    bytes: usize,
}

impl ArrayBuffer {
    /// `None` for NULL and for an empty array.
    pub fn new(array: &Datum) -> Option<Self> {
        let (items, dimensions) = match array {
            Datum::Array(items) if !items.is_empty() => {
                (items, vec![Dimension::between(1, items.len() as i64)])
            }
            Datum::ShapedArray(array) => (&array.items, array.dimensions.clone()),
            _ => return None,
        };
        Some(Self {
            items: items.clone(),
            length: items.len(),
            dimensions,
            bytes: array.memory_size(),
        })
    }

    /// The array. It takes linear time if there are spare positions.
    pub fn to_datum(&self) -> Datum {
        let items = if self.spare() == 0 {
            self.items.clone()
        } else {
            self.items[..self.length].into()
        };
        assemble(items, self.dimensions.clone())
    }

    /// The array with [`Self::spare`] more NULLs, in constant time. Every subscript reads the same
    /// from it, because one that is out of range reads NULL too.
    pub fn padded(&self) -> Datum {
        let mut dimensions = self.dimensions.clone();
        dimensions[0].length += self.spare();
        assemble(self.items.clone(), dimensions)
    }

    /// The number of spare positions.
    pub fn spare(&self) -> usize {
        self.items.len() - self.length
    }

    /// Adds items to the end. Returns false, and changes nothing, if the array has several
    /// dimensions or would exceed a limit.
    #[must_use]
    pub fn append(&mut self, added: &[Datum]) -> bool {
        let start = self.length;
        let added_bytes = added.iter().map(Datum::memory_size).sum();
        if !self.grow(added.len(), added_bytes) {
            return false;
        }
        Arc::make_mut(&mut self.items)[start..self.length].clone_from_slice(added);
        true
    }

    /// Replaces an item. One dimension grows upward to hold it. Returns false, and changes nothing,
    /// for any other subscripts and at a limit.
    #[must_use]
    pub fn set(&mut self, subscripts: &[i64], item: &Datum) -> bool {
        if let ([only], [subscript]) = (&self.dimensions[..], subscripts)
            && *subscript > only.upper()
        {
            let added = (subscript - only.upper()) as usize;
            let added_bytes = (added - 1) * size_of::<Datum>() + item.memory_size();
            if !self.grow(added, added_bytes) {
                return false;
            }
            Arc::make_mut(&mut self.items)[self.length - 1] = item.clone();
            return true;
        }
        let Some(offset) = self.offset(subscripts) else {
            return false;
        };
        let bytes = self.bytes - self.items[offset].memory_size() + item.memory_size();
        if check_size(bytes).is_err() {
            return false;
        }
        self.bytes = bytes;
        Arc::make_mut(&mut self.items)[offset] = item.clone();
        true
    }

    fn offset(&self, subscripts: &[i64]) -> Option<usize> {
        if subscripts.len() != self.dimensions.len() {
            return None;
        }
        let mut offset = 0;
        for (dimension, subscript) in self.dimensions.iter().zip(subscripts) {
            offset = offset * dimension.length + dimension.position(*subscript)?;
        }
        Some(offset)
    }

    /// Adds NULLs to the end, and accounts for the items that the caller puts there.
    fn grow(&mut self, added: usize, added_bytes: usize) -> bool {
        let [only] = &mut self.dimensions[..] else {
            return false;
        };
        let bytes = self.bytes + added_bytes;
        if only.upper() + added as i64 > SUBSCRIPT_MAX || check_size(bytes).is_err() {
            return false;
        }
        only.length += added;
        self.length += added;
        self.bytes = bytes;
        if self.length > self.items.len() {
            let padding = std::iter::repeat(Datum::Null);
            let items = self.items.iter().cloned().chain(padding);
            self.items = items.take(self.length + self.length / 2).collect();
        }
        true
    }
}

fn assemble(items: Arc<[Datum]>, dimensions: Vec<Dimension>) -> Datum {
    match dimensions[..] {
        [Dimension { lower: 1, .. }] => Datum::Array(items),
        _ => Datum::ShapedArray(Arc::new(ShapedArray { items, dimensions })),
    }
}
