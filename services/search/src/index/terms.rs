//! The inverted index of a TAG or TEXT field: an ordered dictionary of posting lists.

use super::{DocId, allocation_bytes};
use crate::text::Tokenizer;
use roaring::RoaringBitmap;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;

/// A term's share of the dictionary's nodes, at the average fill.
const ENTRY_BYTES: usize = 56;

pub(crate) struct Terms {
    pub(crate) tokenizer: Tokenizer,
    postings: BTreeMap<Box<[u8]>, Posting>,
    bytes: usize,
}

/// The documents with a term. Most terms of identifiers and text occur once, and need no bitmap.
pub(crate) enum Posting {
    One(DocId),
    Many { len: u32, ids: Box<RoaringBitmap> },
}

impl Posting {
    pub(crate) fn len(&self) -> usize {
        match self {
            Posting::One(_) => 1,
            Posting::Many { len, .. } => *len as usize,
        }
    }

    pub(crate) fn ids(&self) -> Cow<'_, RoaringBitmap> {
        match self {
            Posting::One(id) => Cow::Owned([*id].into()),
            Posting::Many { ids, .. } => Cow::Borrowed(ids),
        }
    }

    /// An estimate, because measuring a bitmap visits all its containers.
    fn bytes(&self) -> usize {
        if self.len() == 1 { 0 } else { 128 + 32 * self.len().min(8) + 3 * self.len() }
    }
}

impl Terms {
    pub(super) fn new(tokenizer: Tokenizer) -> Terms {
        Terms { tokenizer, postings: BTreeMap::new(), bytes: 0 }
    }

    pub(crate) fn get(&self, term: &[u8]) -> Option<&Posting> {
        self.postings.get(term)
    }

    /// The terms from `start` on that begin with `prefix`.
    pub(crate) fn with_prefix<'a>(&'a self, prefix: &'a [u8], start: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a Posting)> + use<'a> {
        let rest = self.postings.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
        rest.map(|(term, posting)| (&**term, posting)).take_while(move |(term, _)| term.starts_with(prefix))
    }

    pub(super) fn replace(&mut self, id: DocId, old: &[u8], new: &[u8]) {
        self.tokenizer.each(old, |term| self.remove(id, &term));
        self.tokenizer.each(new, |term| self.insert(id, &term));
    }

    fn insert(&mut self, id: DocId, term: &[u8]) {
        let Some(posting) = self.postings.get_mut(term) else {
            self.bytes += ENTRY_BYTES + allocation_bytes(term.len());
            self.postings.insert(term.into(), Posting::One(id));
            return;
        };
        self.bytes -= posting.bytes();
        match posting {
            Posting::One(only) if *only == id => {}
            Posting::One(only) => *posting = Posting::Many { len: 2, ids: Box::new([*only, id].into()) },
            Posting::Many { len, ids } => *len += u32::from(ids.insert(id)),
        }
        self.bytes += posting.bytes();
    }

    fn remove(&mut self, id: DocId, term: &[u8]) {
        let Some(posting) = self.postings.get_mut(term) else { return };
        self.bytes -= posting.bytes();
        match posting {
            Posting::One(only) if *only == id => {
                self.bytes -= ENTRY_BYTES + allocation_bytes(term.len());
                self.postings.remove(term);
            }
            Posting::One(_) => {}
            Posting::Many { len, ids } => {
                *len -= u32::from(ids.remove(id));
                if *len == 1 {
                    *posting = Posting::One(ids.min().expect("one ID is left"));
                }
                self.bytes += posting.bytes();
            }
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn into_garbage(self) -> impl Iterator<Item = ()> {
        self.postings.into_iter().map(drop)
    }
}
