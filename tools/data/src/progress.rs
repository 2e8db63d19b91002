//! A progress display: a bar on a terminal, periodic lines otherwise.

use config::args::human_bytes;
use indicatif::{ProgressBar, ProgressStyle};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Progress in bytes and, optionally, items. The bar is cleared on drop.
pub(crate) struct Progress {
    bar: ProgressBar,
    /// When the last line was printed; `None` on a terminal or when hidden.
    printed: Option<Instant>,
    /// What is being done, or how far a live source is ahead.
    note: String,
}

impl Progress {
    /// `total` is the number of bytes to process, if known.
    pub(super) fn new(label: &'static str, total: Option<u64>, quiet: bool) -> Progress {
        if quiet {
            return Progress::hidden();
        }
        let (bar, template) = match total {
            Some(total) => (
                ProgressBar::new(total),
                "{prefix:.bold} {bar:24.cyan/dim} {bytes} of {total_bytes}  {bytes_per_sec}  \
                 {eta}{msg}",
            ),
            None => (
                ProgressBar::no_length(),
                "{prefix:.bold} {spinner} {bytes}  {bytes_per_sec}{msg}",
            ),
        };
        let style = ProgressStyle::with_template(template)
            .expect("a constant template")
            .progress_chars("━━─");
        Progress {
            bar: bar.with_style(style).with_prefix(label),
            printed: (!std::io::stderr().is_terminal()).then(Instant::now),
            note: String::new(),
        }
    }

    pub(super) fn of_bytes(label: &'static str, total: u64) -> Progress {
        Progress::new(label, Some(total), false)
    }

    pub(super) fn hidden() -> Progress {
        Progress {
            bar: ProgressBar::hidden(),
            printed: None,
            note: String::new(),
        }
    }

    pub(super) fn add(&mut self, bytes: u64) {
        self.set(self.bar.position() + bytes, 0);
    }

    /// Shows this after the counts, until the next note.
    pub(super) fn set_note(&mut self, note: &str) {
        self.note = format!(", {note}");
    }

    /// Sets the totals so far. An item count of 0 is not shown.
    pub(super) fn set(&mut self, bytes: u64, items: u64) {
        self.bar.set_position(bytes);
        let message = || {
            if items > 0 {
                format!("  {items} keys and commands{}", self.note)
            } else {
                String::new()
            }
        };
        match self.printed {
            None => self.bar.set_message(message()),
            Some(printed) if printed.elapsed() >= LINE_INTERVAL => {
                self.printed = Some(Instant::now());
                let total = self
                    .bar
                    .length()
                    .map_or(String::new(), |total| format!(" of {}", human_bytes(total)));
                eprintln!(
                    "{} {}{total}{}",
                    self.bar.prefix(),
                    human_bytes(bytes),
                    message()
                );
            }
            Some(_) => {}
        }
    }

    /// Clears the bar before other output.
    pub(super) fn end(&self) {
        self.bar.finish_and_clear();
    }
}
