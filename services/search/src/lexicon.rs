//! Named groups of words: the synonyms of an index, or the spelling dictionaries of a namespace.

use crate::args::at_most;
use crate::index::documents::{items, push_cell};
use crate::limits::NAME_BYTES_MAX;
use std::collections::BTreeSet;
use std::sync::Arc;
use store::{Error, Result};

/// Every change stores the whole lexicon again.
const ENTRIES_MAX: usize = 16_384;
const BYTES_MAX: usize = 256 << 10;

type Pairs = BTreeSet<(Arc<[u8]>, Arc<[u8]>)>;

/// A word may be in several groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lexicon {
    by_group: Pairs,
    by_word: Pairs,
    bytes: usize,
}

fn paired_with<'a>(pairs: &'a Pairs, first: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    pairs
        .range((first.into(), Arc::default())..)
        .take_while(move |pair| *pair.0 == *first)
        .map(|pair| &*pair.1)
}

fn check_size(entries: usize, bytes: usize) -> Result<()> {
    at_most(
        entries,
        ENTRIES_MAX,
        "synonyms and dictionary words in a namespace",
    )?;
    at_most(
        bytes,
        BYTES_MAX,
        "bytes in the synonyms and dictionaries of a namespace",
    )
}

impl Lexicon {
    /// Returns whether the word is new in its group.
    pub fn insert(&mut self, group: &[u8], word: &[u8]) -> Result<bool> {
        at_most(
            group.len().max(word.len()),
            NAME_BYTES_MAX,
            "bytes in a word or in the name of its group",
        )?;
        let group: Arc<[u8]> = group.into();
        let word: Arc<[u8]> = word.into();
        if self.by_group.contains(&(group.clone(), word.clone())) {
            return Ok(false);
        }
        check_size(
            self.by_group.len() + 1,
            self.bytes + group.len() + word.len(),
        )?;
        self.bytes += group.len() + word.len();
        self.by_word.insert((word.clone(), group.clone()));
        Ok(self.by_group.insert((group, word)))
    }

    /// Like [`Lexicon::insert`], with the word in the case in which it is indexed.
    pub fn insert_folded(&mut self, group: &[u8], word: &[u8]) -> Result<bool> {
        self.insert(group, &crate::text::fold_case(word))
    }

    /// Returns whether the word was in the group.
    pub fn remove(&mut self, group: &[u8], word: &[u8]) -> bool {
        let is_removed = self.by_group.remove(&(group.into(), word.into()))
            && self.by_word.remove(&(word.into(), group.into()));
        self.bytes -= if is_removed {
            group.len() + word.len()
        } else {
            0
        };
        is_removed
    }

    /// Whether there is no word.
    pub fn is_empty(&self) -> bool {
        self.by_group.is_empty()
    }

    /// The words of a group, in order.
    pub fn words<'a>(&'a self, group: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        paired_with(&self.by_group, group)
    }

    /// Every word with each of its groups, ordered by word.
    pub fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.by_word.iter().map(|(word, group)| (&**word, &**group))
    }

    /// Applies the limits of one lexicon to several together.
    pub fn check_total<'a>(lexicons: impl Iterator<Item = &'a Lexicon>) -> Result<()> {
        let (entries, bytes) = lexicons.fold((0, 0), |(entries, bytes), each| {
            (entries + each.by_group.len(), bytes + each.bytes)
        });
        check_size(entries, bytes)
    }

    /// The words of a word's groups, including itself, perhaps repeated.
    pub(crate) fn synonyms<'a>(&'a self, word: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        paired_with(&self.by_word, word).flat_map(|group| self.words(group))
    }

    pub(crate) fn contains(&self, group: &[u8], word: &[u8]) -> bool {
        self.by_group.contains(&(group.into(), word.into()))
    }

    /// The stored form: each word and its group, both after their length, a little-endian `u32`.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.entries()
            .flat_map(<[_; 2]>::from)
            .for_each(|part| push_cell(&mut bytes, Some(part)));
        bytes
    }

    /// Parses the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Lexicon> {
        let mut lexicon = Lexicon::default();
        let mut parts = items(bytes);
        while let (Some(word), Some(group)) = (parts.next(), parts.next()) {
            lexicon.insert(group, word)?;
        }
        let is_whole = lexicon.bytes + lexicon.by_word.len() * 2 * size_of::<u32>() == bytes.len();
        if is_whole {
            Ok(lexicon)
        } else {
            Err(Error::syntax("truncated word list"))
        }
    }
}
