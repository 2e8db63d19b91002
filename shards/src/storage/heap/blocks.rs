//! A best-fit allocator of cache-line-aligned blocks for hash table segments.
//!
//! All block sizes share pages. Each page has a bitmap of allocated lines, and pages are listed by
//! their longest free run. Space freed by one segment can thus be reused for another size; separate
//! size classes would waste a quarter of the memory.

use crate::storage::arena::{Arena, PAGE_BYTES};

/// One cache line: a bucket.
pub(crate) const LINE_BYTES: usize = 64;

/// Cache lines per page.
const PAGE_LINES: usize = PAGE_BYTES / LINE_BYTES;
const WORDS: usize = PAGE_LINES / 64;

/// The longest block that is stored in a page.
pub(super) const BLOCK_LINES_MAX: usize = 128;

/// Defragmentation empties pages with fewer allocated lines.
const DENSE_LINES: u32 = PAGE_LINES as u32 * 2 / 3;

const NONE: u32 = u32::MAX;

/// Pages that hold blocks.
pub(super) struct Blocks {
    pages: Vec<BlockPage>,
    /// Unused indexes in `pages`.
    vacant: Vec<u32>,
    /// Maps an arena page number to its index in `pages`.
    index_of: Vec<u32>,
    /// List heads, indexed by a page's longest free run, capped at [`BLOCK_LINES_MAX`].
    by_run: Box<[u32; BLOCK_LINES_MAX + 1]>,
    page_count: usize,
    /// The index of the page that defragmentation is filling, or `NONE`.
    target: u32,
}

struct BlockPage {
    /// Bitmap of allocated cache lines.
    taken: [u64; WORDS],
    page: u32,
    longest: u32,
    previous: u32,
    next: u32,
}

impl Blocks {
    pub(super) fn new() -> Blocks {
        Blocks {
            pages: Vec::new(),
            vacant: Vec::new(),
            index_of: Vec::new(),
            by_run: Box::new([NONE; BLOCK_LINES_MAX + 1]),
            page_count: 0,
            target: NONE,
        }
    }

    /// Allocates `lines` cache lines, at most [`BLOCK_LINES_MAX`]. Returns the arena page and the
    /// first line in it, or `None` if the arena is exhausted.
    pub(super) fn take(&mut self, arena: &mut Arena, lines: usize) -> Option<(u32, usize)> {
        debug_assert!((1..=BLOCK_LINES_MAX).contains(&lines));
        let index = match self.by_run[lines..].iter().find(|first| **first != NONE) {
            Some(&first) => first,
            None => self.open_page(arena)?,
        };
        Some(self.take_in(index, lines))
    }

    /// Like [`Blocks::take`], for a block of page `source` that should move: beyond the frontier
    /// or, without one, in a sparse page.
    pub(super) fn take_replacement(
        &mut self,
        arena: &mut Arena,
        source: u32,
        lines: usize,
        frontier: Option<u32>,
    ) -> Option<(u32, usize)> {
        let index = self.index_of[source as usize];
        let taken: u32 = self.pages[index as usize]
            .taken
            .iter()
            .map(|word| word.count_ones())
            .sum();
        if frontier.map_or(taken >= DENSE_LINES || index == self.target, |frontier| {
            source < frontier
        }) {
            return None;
        }
        let is_usable = |target: &BlockPage| {
            target.longest as usize >= lines && target.page < frontier.unwrap_or(NONE)
        };
        if !self.pages.get(self.target as usize).is_some_and(is_usable) {
            if let Some(frontier) = frontier {
                arena.release_warm().filter(|lowest| *lowest < frontier)?;
            }
            self.target = self.open_page(arena)?;
        }
        Some(self.take_in(self.target, lines))
    }

    fn take_in(&mut self, index: u32, lines: usize) -> (u32, usize) {
        self.unlink(index);
        let page = &mut self.pages[index as usize];
        let (start, _) = best_run(&page.taken, lines).expect("its longest run is long enough");
        mark(&mut page.taken, start, lines, true);
        let place = (page.page, start);
        self.link(index);
        place
    }

    /// Frees a block from [`Blocks::take`].
    pub(super) fn free(&mut self, arena: &mut Arena, page: u32, start: usize, lines: usize) {
        let index = self.index_of[page as usize];
        self.unlink(index);
        mark(&mut self.pages[index as usize].taken, start, lines, false);
        if self.pages[index as usize].taken == [0; WORDS] {
            if self.target == index {
                self.target = NONE;
            }
            self.vacant.push(index);
            self.page_count -= 1;
            arena.free(page);
        } else {
            self.link(index);
        }
    }

    /// Pages in use.
    pub(super) fn page_count(&self) -> usize {
        self.page_count
    }

    /// The size of the page metadata.
    pub(super) fn bytes(&self) -> usize {
        self.pages.capacity() * size_of::<BlockPage>()
            + (self.vacant.capacity() + self.index_of.capacity()) * size_of::<u32>()
    }

    /// The number of allocated lines.
    pub(super) fn lines_taken(&self) -> usize {
        self.pages
            .iter()
            .flat_map(|page| page.taken)
            .map(|word| word.count_ones() as usize)
            .sum()
    }

    fn open_page(&mut self, arena: &mut Arena) -> Option<u32> {
        let page = arena.take()?;
        let blank = BlockPage {
            taken: [0; WORDS],
            page,
            longest: 0,
            previous: NONE,
            next: NONE,
        };
        let index = match self.vacant.pop() {
            Some(index) => {
                self.pages[index as usize] = blank;
                index
            }
            None => {
                self.pages.push(blank);
                self.pages.len() as u32 - 1
            }
        };
        if self.index_of.len() <= page as usize {
            self.index_of.resize(page as usize + 1, NONE);
        }
        self.index_of[page as usize] = index;
        self.page_count += 1;
        self.link(index);
        Some(index)
    }

    fn link(&mut self, index: u32) {
        let longest = longest_run(&self.pages[index as usize].taken).min(BLOCK_LINES_MAX);
        let next = self.by_run[longest];
        let page = &mut self.pages[index as usize];
        page.longest = longest as u32;
        page.previous = NONE;
        page.next = next;
        if next != NONE {
            self.pages[next as usize].previous = index;
        }
        self.by_run[longest] = index;
    }

    fn unlink(&mut self, index: u32) {
        let BlockPage {
            longest,
            previous,
            next,
            ..
        } = self.pages[index as usize];
        if next != NONE {
            self.pages[next as usize].previous = previous;
        }
        if previous == NONE {
            self.by_run[longest as usize] = next;
        } else {
            self.pages[previous as usize].next = next;
        }
    }
}

/// Calls `visit` with the start and length of each free run.
fn runs(taken: &[u64; WORDS], mut visit: impl FnMut(usize, usize)) {
    let mut at = 0;
    while at < PAGE_LINES {
        let start = at + distance(taken, at, false);
        if start >= PAGE_LINES {
            return;
        }
        let len = distance(taken, start, true);
        visit(start, len);
        at = start + len;
    }
}

/// The distance from line `from` to the next allocated line, or free line if `to_taken` is false,
/// or else to the end of the page.
fn distance(taken: &[u64; WORDS], from: usize, to_taken: bool) -> usize {
    let mut at = from;
    while at < PAGE_LINES {
        let word = if to_taken {
            taken[at / 64]
        } else {
            !taken[at / 64]
        };
        let ahead = (word >> (at % 64)).trailing_zeros() as usize;
        if ahead < 64 {
            return at + ahead - from;
        }
        at = (at / 64 + 1) * 64;
    }
    PAGE_LINES - from
}

fn longest_run(taken: &[u64; WORDS]) -> usize {
    let mut longest = 0;
    runs(taken, |_, len| longest = longest.max(len));
    longest
}

/// The shortest run of at least `lines`.
fn best_run(taken: &[u64; WORDS], lines: usize) -> Option<(usize, usize)> {
    let mut best: Option<(usize, usize)> = None;
    runs(taken, |start, len| {
        if len >= lines && best.is_none_or(|(_, best)| len < best) {
            best = Some((start, len));
        }
    });
    best
}

fn mark(taken: &mut [u64; WORDS], start: usize, lines: usize, as_taken: bool) {
    for line in start..start + lines {
        let bit = 1 << (line % 64);
        debug_assert_eq!(taken[line / 64] & bit == 0, as_taken);
        taken[line / 64] ^= bit;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;
    use crate::storage::arena::PageSize;
    use std::collections::BTreeMap;

    #[test]
    fn blocks_never_overlap_and_pages_are_freed() {
        let mut arena = Arena::reserve(1 << 14, PageSize::Huge);
        let mut blocks = Blocks::new();
        let mut rng = Rng::new(3);
        let mut live: BTreeMap<(u32, usize), usize> = BTreeMap::new();
        let mut lines_live = 0;
        let mut holes_worst = 0.0f64;
        for step in 0..40_000 {
            if live.len() < 3000 || rng.below(2) == 0 {
                let lines = 16 + rng.below(48) / 4 * 4;
                let place = blocks.take(&mut arena, lines).unwrap();
                let end = place.1 + lines;
                assert!(end <= PAGE_LINES);
                let before = live
                    .range(..=place)
                    .next_back()
                    .filter(|((page, _), _)| *page == place.0);
                assert!(before.is_none_or(|((_, start), lines)| start + lines <= place.1));
                let after = live
                    .range(place..)
                    .next()
                    .filter(|((page, _), _)| *page == place.0);
                assert!(after.is_none_or(|((_, start), _)| *start >= end));
                live.insert(place, lines);
                lines_live += lines;
            } else {
                let place = *live.keys().nth(rng.below(live.len())).unwrap();
                let lines = live.remove(&place).unwrap();
                blocks.free(&mut arena, place.0, place.1, lines);
                lines_live -= lines;
            }
            if step > 10_000 {
                holes_worst = holes_worst
                    .max(1.0 - lines_live as f64 / (blocks.page_count() * PAGE_LINES) as f64);
            }
        }
        assert_eq!(blocks.lines_taken(), lines_live);
        assert!(holes_worst < 0.15, "{holes_worst} of the pages are holes");
        for ((page, start), lines) in live {
            blocks.free(&mut arena, page, start, lines);
        }
        assert_eq!((blocks.page_count(), arena.pages_used()), (0, 0));
    }
}
