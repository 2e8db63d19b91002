//! The first pass of a ranked query: one shard's share of the statistics that scores depend on.
//!
//! Only documents that the caller may read are counted, so that a score reveals nothing about the
//! others.

use super::candidates::Candidates;
use super::score::Corpus;
use super::word::Word;
use crate::index::visibility::{Identity, SharedVisibility};
use crate::index::{DocId, View};
use crate::limits::SLICE_UNITS;
use crate::{Index, KeyFilter, Partitions};
use std::sync::Arc;

pub(super) struct CorpusCount {
    pub(super) corpus: Corpus,
    /// `None` if all documents are visible.
    visibility: Option<SharedVisibility>,
    /// Whether the index keeps `visibility` up to date.
    is_maintained: bool,
    /// The documents with the word that is being counted.
    current: Option<Candidates>,
}

impl CorpusCount {
    pub(super) fn new(
        index: &Index,
        partitions: Partitions,
        readable: Option<&KeyFilter>,
        identity: Option<Identity>,
    ) -> CorpusCount {
        let documents = &index.documents;
        let is_whole = (0..=u8::MAX).all(|partition| {
            partitions.contains(partition) || documents.ids_in(partition).is_empty()
        });
        let maintained = readable
            .zip(identity)
            .filter(|_| is_whole)
            .and_then(|(filter, identity)| index.visibilities.of(identity, filter, documents));
        CorpusCount {
            corpus: Corpus {
                documents: documents.len() as u64,
                length: documents.total_length(),
                frequencies: Vec::new(),
            },
            is_maintained: maintained.is_some(),
            visibility: maintained.or_else(|| {
                (readable.is_some() || !is_whole).then(|| SharedVisibility::new(documents))
            }),
            current: None,
        }
    }

    /// Notes that an ID now belongs to another key, which has not been tested.
    pub(super) fn forget(&mut self, id: DocId) {
        self.visibility
            .iter()
            .filter(|_| !self.is_maintained)
            .for_each(|visibility| _ = visibility.lock().visible.remove(id));
    }

    /// Does one slice, and returns whether it was the last.
    pub(super) fn step(
        &mut self,
        index: &View<'_>,
        words: &[Arc<Word>],
        partitions: Partitions,
        readable: Option<&KeyFilter>,
    ) -> bool {
        let mut units = 0;
        let mut visibility = self.visibility.as_ref().map(SharedVisibility::lock);
        if let Some(visibility) = visibility.as_deref_mut() {
            for id in visibility.untested.iter().take(SLICE_UNITS / 2) {
                units += 2;
                // What the index keeps must also hold for queries of other partitions.
                let document = index.documents.get(id).filter(|document| {
                    self.is_maintained || partitions.contains(document.partition)
                });
                if let Some(document) = document
                    .filter(|document| readable.is_none_or(|readable| readable(document.key())))
                {
                    visibility.visible.insert(id);
                    visibility.length += u64::from(document.length);
                }
            }
            visibility.untested.remove_smallest(units as u64 / 2);
            self.corpus.documents = visibility.visible.len();
            self.corpus.length = visibility.length;
            if !visibility.untested.is_empty() {
                return false;
            }
        }
        while let Some(word) = words.get(self.corpus.frequencies.len()) {
            if units >= SLICE_UNITS {
                return false;
            }
            let candidates = self
                .current
                .get_or_insert_with(|| Candidates::with_word(index, word));
            candidates.collect(index, &mut units, &|_, _| true);
            units += word.fields.len();
            if let Some(Candidates { ids, .. }) =
                self.current.take_if(|candidates| candidates.is_complete())
            {
                self.corpus
                    .frequencies
                    .push(visibility.as_ref().map_or_else(
                        || ids.len(),
                        |visibility| visibility.visible.intersection_len(&ids),
                    ));
            }
        }
        true
    }
}
