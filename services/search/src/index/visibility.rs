//! Which documents a restricted reader may see. Scores depend on it, so it is kept between queries
//! and updated as documents change.

use super::DocId;
use super::documents::Documents;
use crate::KeyFilter;
use roaring::RoaringBitmap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The most recent readers are remembered. Each adds a little to every write that changes a
/// document's length.
const READERS_MAX: usize = 32;

/// Readers with the same identity see the same keys. See [`crate::Execution::identify_reader`].
pub(crate) type Identity = (usize, u16);

pub(crate) struct Visibility {
    pub(crate) untested: RoaringBitmap,
    pub(crate) visible: RoaringBitmap,
    /// The number of terms in the visible documents.
    pub(crate) length: u64,
}

#[derive(Clone)]
pub(crate) struct SharedVisibility(Arc<Mutex<Visibility>>);

impl SharedVisibility {
    pub(crate) fn new(documents: &Documents) -> SharedVisibility {
        SharedVisibility(Arc::new(Mutex::new(Visibility {
            untested: documents.ids().clone(),
            visible: RoaringBitmap::new(),
            length: 0,
        })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Visibility> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The least recent comes first. A reader's filter is kept because its identity is unique only
/// while that lives.
#[derive(Default)]
pub(crate) struct Visibilities(Mutex<Vec<(Identity, KeyFilter, SharedVisibility)>>);

impl Visibilities {
    /// `None` if every place is in use by a running query.
    pub(crate) fn of(
        &self,
        identity: Identity,
        filter: &KeyFilter,
        documents: &Documents,
    ) -> Option<SharedVisibility> {
        let mut readers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = readers.extract_if(.., |reader| reader.0 == identity).next();
        if readers.len() >= READERS_MAX {
            readers
                .extract_if(.., |reader| Arc::strong_count(&reader.2.0) == 1)
                .next()?;
        }
        readers.push(
            known.unwrap_or_else(|| (identity, filter.clone(), SharedVisibility::new(documents))),
        );
        readers.last().map(|reader| reader.2.clone())
    }

    /// Notes that a document was added or removed, or that its length is no longer `old_length`.
    pub(super) fn forget(&mut self, id: DocId, old_length: u32) {
        for (_, _, shared) in self.0.get_mut().unwrap_or_else(PoisonError::into_inner) {
            let mut visibility = shared.lock();
            if visibility.visible.remove(id) {
                visibility.length -= u64::from(old_length);
            }
            visibility.untested.insert(id);
        }
    }

    /// At most two bits per document and reader.
    pub(super) fn bytes(&self, documents: usize) -> usize {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).len() * documents / 4
    }
}
