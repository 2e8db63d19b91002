//! Decides when a core saves its vector graphs, and restores them after a restart.
//!
//! A block of the file is a database number, an index's fingerprint and one of that index's blocks.

use super::{Indexes, LocalIndex};
use netio::{Kernel, MonotonicNs};
use persistence::graph_file::GraphFile;
use persistence::server::{Context, Server};
use persistence::task::Outcome;
use search::GraphCursor;

/// The graphs are saved once there is a change for one in this many vectors. That bounds both the
/// writes and the work after a restart.
const VECTORS_PER_CHANGE: u64 = 16;
/// Fewer changes are saved only every [`INTERVAL_NS`].
const CHANGES_MIN: u64 = 1024;
const INTERVAL_NS: u64 = 1_000_000_000;

#[derive(Default)]
pub(super) struct Graphs {
    /// `None` without a data directory.
    file: Option<GraphFile>,
    state: State,
    /// Whether the file may hold an index that has been dropped or flushed, or could not be
    /// replaced.
    pub(super) is_outdated: bool,
    /// How many snapshots had begun when the file was last brought up to date.
    snapshots_seen: u64,
    saved_at: MonotonicNs,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Unread,
    Reading {
        is_whole: bool,
    },
    /// The index that is being saved, by its position.
    Writing(usize, GraphCursor),
    Removing,
}

impl Graphs {
    /// Whether new indexes should wait for saved graphs.
    pub(super) fn is_unread(&self) -> bool {
        matches!(self.state, State::Unread)
    }

    /// False while it waits for the disk, whose answer wakes the event loop.
    pub(super) fn is_busy(&self) -> bool {
        self.file.as_ref().is_some_and(GraphFile::is_runnable)
    }
}

impl LocalIndex {
    fn label(&self) -> Vec<u8> {
        [
            &self.db.0.to_le_bytes()[..],
            &self.index.fingerprint().to_le_bytes(),
        ]
        .concat()
    }
}

impl Indexes {
    /// Call it before the first index is created.
    pub(crate) fn open_graph_file(&mut self, file: GraphFile) {
        self.graphs = Graphs {
            file: Some(file),
            state: State::Unread,
            ..Graphs::default()
        };
    }

    pub(crate) fn take_file(&mut self, number: u64, outcome: Outcome) {
        if let Some(file) = &mut self.graphs.file {
            file.take_file(number, outcome);
        }
    }

    /// Restores or saves a block, or starts doing so if `may_start`.
    pub(crate) fn poll_graphs<K: Kernel>(
        &mut self,
        cx: &mut Context<'_, K, impl Server>,
        may_start: bool,
    ) {
        let Indexes {
            graphs:
                Graphs {
                    file: Some(file),
                    state,
                    is_outdated,
                    ..
                },
            local,
            ..
        } = self
        else {
            return;
        };
        match state {
            State::Idle | State::Unread if !may_start => return,
            State::Unread if !local.is_empty() => {
                file.begin_read(cx);
                *state = State::Reading { is_whole: true };
            }
            State::Idle | State::Unread => return self.begin_save_if_due(cx),
            State::Reading { is_whole } => file.take_block(|block| {
                match local
                    .iter_mut()
                    .find_map(|local| Some((block.strip_prefix(&*local.label())?, local)))
                {
                    Some((_, local))
                        if local.index.progress() < 1.0 && local.paused_by.is_some() =>
                    {
                        local.index.end_restore(false)
                    }
                    Some((_, local)) if local.index.progress() < 1.0 => return false,
                    Some((block, local)) => *is_whole &= local.index.restore_block(block),
                    None => {}
                }
                true
            }),
            State::Writing(at, cursor) => file.put_block(|| {
                loop {
                    let mut block = local.get(*at)?.label();
                    if local[*at].index.save_block(cursor, &mut block) {
                        return Some(block);
                    }
                    *at += 1;
                    *cursor = GraphCursor::default();
                }
            }),
            State::Removing => {}
        }
        let Some(result) = file.poll(cx) else { return };
        if let State::Reading { is_whole } = *state {
            local
                .iter_mut()
                .for_each(|local| local.index.end_restore(is_whole && result.is_ok()));
            result.unwrap_or_else(|why| {
                tracing::warn!("rebuilding the vector graphs instead of loading {why}")
            });
        } else {
            *is_outdated |= result.is_err();
            result.unwrap_or_else(|why| tracing::warn!("cannot save the vector graphs to {why}"));
        }
        *state = State::Idle;
    }

    /// Every snapshot also causes a save, so that the file keeps no trace of erased keys and needs
    /// no retired encryption key.
    fn begin_save_if_due<K: Kernel>(&mut self, cx: &mut Context<'_, K, impl Server>) {
        let Graphs {
            file: Some(file),
            state,
            is_outdated,
            snapshots_seen,
            saved_at,
        } = &mut self.graphs
        else {
            return;
        };
        let counts = self.local.iter().map(|local| local.index.graph_counts());
        let (vectors, changes) = counts.fold((0, 0), |(vectors, changes), more| {
            (vectors + more.0, changes + more.1)
        });
        let snapshots = cx.server.snapshots().begun();
        let is_rested = cx.now.monotonic.since(*saved_at) >= INTERVAL_NS;
        let has_changed = changes * VECTORS_PER_CHANGE > vectors || *is_outdated;
        let is_due = (has_changed && (changes >= CHANGES_MIN || is_rested))
            || (snapshots > *snapshots_seen
                && (vectors > 0 || has_changed || *snapshots_seen == 0));
        if !is_due {
            return;
        }
        *is_outdated = false;
        *snapshots_seen = snapshots;
        *saved_at = cx.now.monotonic;
        self.local
            .iter_mut()
            .for_each(|local| local.index.begin_save());
        if vectors > 0 {
            file.begin_write(cx);
            *state = State::Writing(0, GraphCursor::default());
        } else {
            file.begin_remove(cx);
            *state = State::Removing;
        }
        // Submits the first request, in case the next poll is far off.
        file.poll(cx);
    }
}
