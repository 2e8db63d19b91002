//! The progress lines of a sink.

use super::PROGRESS_INTERVAL;
use super::page::Page;
use std::time::Instant;

#[derive(Default)]
pub(super) struct Progress {
    written: usize,
    deleted: usize,
    has_caught_up: bool,
    last_report: Option<(Instant, String)>,
}

impl Progress {
    pub(super) fn count(&mut self, page: &Page) {
        let written = page.changes.values().flatten().count();
        self.written += written;
        self.deleted += page.changes.len() - written;
        if !page.flushed.is_empty() {
            log!(
                "the namespace was flushed: deleted the rows of {} partitions",
                page.flushed.len()
            );
        }
    }

    pub(super) fn report(&mut self, is_caught_up: bool, is_final: bool) {
        let state = if is_caught_up {
            "caught up"
        } else {
            "catching up"
        };
        let line = format!(
            "{state}: {} rows written, {} deleted",
            self.written, self.deleted
        );
        let is_urgent = is_final || (is_caught_up && !self.has_caught_up);
        self.has_caught_up |= is_caught_up;
        if self.last_report.as_ref().is_none_or(|(at, last)| {
            *last != line && (is_urgent || at.elapsed() >= PROGRESS_INTERVAL)
        }) {
            log!("{line}");
            self.last_report = Some((Instant::now(), line));
        }
    }
}
