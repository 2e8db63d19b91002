//! One worker's script cache, indexed by digest and by source.
//!
//! `EVAL` sends the whole source every time. A lookup costs one hash and one comparison, and the
//! digest is computed only once.

use std::borrow::Borrow;
use std::cell::Cell;
use std::collections::HashSet;
use std::hash::{BuildHasher, Hash, Hasher};
use std::rc::Rc;

use crate::digest::Digest;
use crate::shebang::Flags;

/// A compiled script. Cheap to clone, and still usable after it is evicted from the cache.
#[derive(Clone, Debug)]
pub struct Script(pub(crate) Rc<Body>);

#[derive(Debug)]
pub(crate) struct Body {
    pub(crate) text: Box<[u8]>,
    pub(crate) digest: Digest,
    pub(crate) flags: Flags,
    /// The function's registry reference, or `None` once the script is evicted or flushed.
    pub(crate) function: Cell<Option<i32>>,
    /// Whether a run is using the function. A function has one environment, and each run needs its
    /// own.
    pub(crate) busy: Cell<bool>,
    /// Set by `SCRIPT LOAD`: never evicted, only removed by `SCRIPT FLUSH`.
    loaded: Cell<bool>,
    /// The lookup counter at its last use, for LRU eviction.
    used: Cell<u64>,
}

impl Script {
    /// The original source.
    pub fn text(&self) -> &[u8] {
        &self.0.text
    }

    /// The digest used with `EVALSHA`.
    pub fn digest(&self) -> &Digest {
        &self.0.digest
    }

    /// The flags declared in its shebang line.
    pub fn flags(&self) -> Flags {
        self.0.flags
    }
}

/// The script cache.
pub(crate) struct Scripts<S> {
    by_text: HashSet<ByText, S>,
    by_digest: HashSet<ByDigest, S>,
    lookups: u64,
    unloaded_count: usize,
    unloaded_count_max: usize,
}

impl<S: BuildHasher + Clone> Scripts<S> {
    pub(crate) fn new(unloaded_count_max: usize, hasher: S) -> Scripts<S> {
        Scripts {
            by_text: HashSet::with_hasher(hasher.clone()),
            by_digest: HashSet::with_hasher(hasher),
            lookups: 0,
            unloaded_count: 0,
            unloaded_count_max,
        }
    }

    #[inline]
    pub(crate) fn by_text(&mut self, text: &[u8]) -> Option<Script> {
        self.lookups += 1;
        let script = &self.by_text.get(text)?.0;
        script.0.used.set(self.lookups);
        Some(script.clone())
    }

    #[inline]
    pub(crate) fn by_digest(&mut self, digest: &Digest) -> Option<Script> {
        self.lookups += 1;
        let script = &self.by_digest.get(digest)?.0;
        script.0.used.set(self.lookups);
        Some(script.clone())
    }

    /// Adds a script that is not cached yet. Also returns the script that it evicted, if any.
    pub(crate) fn insert(
        &mut self,
        text: &[u8],
        digest: Digest,
        flags: Flags,
        function: i32,
    ) -> (Script, Option<Script>) {
        let evicted = (self.unloaded_count >= self.unloaded_count_max)
            .then(|| self.remove_oldest())
            .flatten();
        let script = Script(Rc::new(Body {
            text: text.into(),
            digest,
            flags,
            function: Cell::new(Some(function)),
            busy: Cell::new(false),
            loaded: Cell::new(false),
            used: Cell::new(self.lookups),
        }));
        self.unloaded_count += 1;
        self.by_text.insert(ByText(script.clone()));
        self.by_digest.insert(ByDigest(script.clone()));
        (script, evicted)
    }

    /// Exempts a script from eviction until the cache is cleared.
    pub(crate) fn retain(&mut self, script: &Script) {
        if !script.0.loaded.replace(true) {
            self.unloaded_count -= 1;
        }
    }

    pub(crate) fn clear(&mut self) -> Vec<Script> {
        self.unloaded_count = 0;
        self.by_digest.clear();
        self.by_text.drain().map(|entry| entry.0).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_text.len()
    }

    /// Memory used by sources and digests, excluding Lua's.
    pub(crate) fn bytes(&self) -> usize {
        self.by_text
            .iter()
            .map(|entry| entry.0.text().len() + size_of::<Body>())
            .sum()
    }

    fn remove_oldest(&mut self) -> Option<Script> {
        let candidates = self.by_text.iter().filter(|entry| !entry.0.0.loaded.get());
        let oldest = candidates
            .min_by_key(|entry| entry.0.0.used.get())?
            .0
            .clone();
        self.by_text.remove(oldest.text());
        self.by_digest.remove(oldest.digest());
        self.unloaded_count -= 1;
        Some(oldest)
    }
}

struct ByText(Script);
struct ByDigest(Script);

impl Borrow<[u8]> for ByText {
    fn borrow(&self) -> &[u8] {
        self.0.text()
    }
}

impl Hash for ByText {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.text().hash(state);
    }
}

impl PartialEq for ByText {
    fn eq(&self, other: &ByText) -> bool {
        self.0.text() == other.0.text()
    }
}

impl Eq for ByText {}

impl Borrow<Digest> for ByDigest {
    fn borrow(&self) -> &Digest {
        self.0.digest()
    }
}

impl Hash for ByDigest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.digest().hash(state);
    }
}

impl PartialEq for ByDigest {
    fn eq(&self, other: &ByDigest) -> bool {
        self.0.digest() == other.0.digest()
    }
}

impl Eq for ByDigest {}
