//! The first pass of a ranked query: one shard's share of the statistics that scores depend on.
//!
//! Only documents that the caller may read are counted, so that a score reveals nothing about the others.

use super::candidates::Candidates;
use super::score::Corpus;
use super::word::Word;
use crate::index::{DocId, View};
use crate::limits::SLICE_UNITS;
use crate::{Index, Partitions};
use roaring::RoaringBitmap;
use std::sync::Arc;

pub(super) struct CorpusCount {
    pub(super) corpus: Corpus,
    /// The documents whose visibility has yet to be tested.
    untested: RoaringBitmap,
    /// `None` if all documents are visible.
    visible: Option<RoaringBitmap>,
    /// The documents with the word that is being counted.
    current: Option<Candidates>,
}

impl CorpusCount {
    pub(super) fn new(index: &Index, partitions: Partitions, is_restricted: bool) -> CorpusCount {
        let documents = &index.documents;
        if is_restricted || (0..=u8::MAX).any(|partition| !partitions.contains(partition) && !documents.ids_in(partition).is_empty()) {
            return CorpusCount {
                corpus: Corpus::default(),
                untested: documents.ids().clone(),
                visible: Some(RoaringBitmap::new()),
                current: None,
            };
        }
        let corpus = Corpus { documents: documents.len() as u64, length: documents.total_length(), frequencies: Vec::new() };
        CorpusCount { corpus, untested: RoaringBitmap::new(), visible: None, current: None }
    }

    /// Notes that an ID now belongs to another key, which has not been tested.
    pub(super) fn forget(&mut self, id: DocId) {
        self.visible.iter_mut().for_each(|visible| _ = visible.remove(id));
    }

    /// Does one slice, and returns whether it was the last.
    pub(super) fn step(&mut self, index: &View<'_>, words: &[Arc<Word>], is_visible: impl Fn(DocId) -> bool) -> bool {
        let mut units = 0;
        if let Some(visible) = &mut self.visible {
            for id in self.untested.iter().take(SLICE_UNITS / 2) {
                units += 2;
                if let Some(document) = index.documents.get(id).filter(|_| is_visible(id)) {
                    visible.insert(id);
                    self.corpus.documents += 1;
                    self.corpus.length += u64::from(document.length);
                }
            }
            self.untested.remove_smallest(units as u64 / 2);
        }
        while let Some(word) = words.get(self.corpus.frequencies.len()) {
            if units >= SLICE_UNITS {
                return false;
            }
            let candidates = self.current.get_or_insert_with(|| Candidates::with_word(index, word));
            candidates.collect(index, &mut units, &|_, _| true);
            units += word.fields.len();
            if let Some(Candidates { ids, .. }) = self.current.take_if(|candidates| candidates.is_complete()) {
                self.corpus.frequencies.push(self.visible.as_ref().map_or_else(|| ids.len(), |visible| visible.intersection_len(&ids)));
            }
        }
        self.untested.is_empty()
    }
}
