//! How far the other members and groups are known to have come. A node that returns with less runs
//! on an older copy of its directory.
//!
//! The watermarks are saved in the background, in `raft/watermarks`. An outdated file proves less,
//! but nothing false, so no reply waits for it and a damaged one is ignored.

use super::Node;
use crate::encoding::Encoding;
use crate::log::record::ClusterId;
use crate::peer::evidence::Commit;
use crate::{GroupId, LOG_DIR, MEMBERS_MAX, MemberId};
use rkyv::{Archive, Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::rc::Rc;

const FILE_NAME: &str = "watermarks";
const TEMPORARY_NAME: &str = "watermarks.tmp";
/// The last byte is the version.
const MAGIC: &[u8] = b"CWMARKS\x01";
const FILE_BYTES_MAX: u64 = 64 << 10;
/// With this many watermarks of groups, those of removed groups are dropped.
const GROUPS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Watermarks(RefCell<Marks>);

/// The rkyv layout is the file format.
#[derive(Clone, Debug, Default, PartialEq, Archive, Serialize, Deserialize)]
struct Marks {
    /// The replica set of `members`.
    cluster: Option<ClusterId>,
    /// The highest committed index that each has synced.
    members: BTreeMap<MemberId, u64>,
    /// By group number.
    groups: BTreeMap<u16, Commit>,
}

impl Marks {
    /// The padding comes first, because rkyv finds a message from its end.
    fn to_file(&self, align_bytes: usize) -> Vec<u8> {
        let message = self.encode(Vec::new());
        let length = MAGIC.len() + size_of::<u32>() + message.len();
        let body = [
            vec![0; length.next_multiple_of(align_bytes) - length],
            message,
        ]
        .concat();
        [MAGIC, &crc32c::crc32c(&body).to_le_bytes(), &body].concat()
    }

    fn from_file(bytes: &[u8]) -> Option<Marks> {
        let (checksum, body) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        if crc32c::crc32c(body) == u32::from_le_bytes(*checksum) {
            Marks::decode(body)
        } else {
            None
        }
    }
}

impl Watermarks {
    pub(super) fn of_member(&self, id: MemberId) -> u64 {
        self.0.borrow().members.get(&id).copied().unwrap_or(0)
    }

    pub(super) fn highest_of_members(&self) -> u64 {
        self.0.borrow().members.values().copied().max().unwrap_or(0)
    }

    pub(super) fn of_groups(&self) -> Vec<Commit> {
        self.0.borrow().groups.values().cloned().collect()
    }

    /// Whether a member of another group last reported from another address than this one.
    pub(crate) fn places_elsewhere(&self, id: MemberId, address: &str) -> bool {
        self.0
            .borrow()
            .groups
            .values()
            .any(|commit| commit.reporter == id && commit.reporter_address != address)
    }
}

impl Node {
    /// `index` must be committed, and synced by the member.
    pub(super) fn raise_member_watermark(&self, id: MemberId, index: u64) {
        let mut marks = self.watermarks.0.borrow_mut();
        marks.cluster = self.cluster();
        if marks.members.len() >= 2 * MEMBERS_MAX {
            marks
                .members
                .retain(|id, _| self.membership().nodes.contains_key(id));
        }
        let mark = marks.members.entry(id).or_default();
        *mark = index.max(*mark);
    }

    pub(crate) fn raise_group_watermark(&self, group: GroupId, commit: Commit) {
        let groups = &mut self.watermarks.0.borrow_mut().groups;
        if groups.len() >= GROUPS_MAX {
            groups.retain(|&number, _| self.groups.contains(GroupId(number)));
        }
        if groups
            .get(&group.0)
            .is_none_or(|known| known.cluster != commit.cluster || known.index < commit.index)
        {
            groups.insert(group.0, commit);
        }
    }

    pub(super) async fn load_watermarks(&self) {
        match self.read_watermarks().await {
            Ok(mut marks) => {
                // Forced recovery has given up the entries that only the former members had.
                if marks.cluster != self.cluster() {
                    marks.members.clear();
                }
                self.watermarks.0.replace(marks);
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => tracing::warn!("ignoring {LOG_DIR}/{FILE_NAME}: {error}"),
        }
    }

    async fn read_watermarks(&self) -> io::Result<Marks> {
        let path = self.config.dir.join(LOG_DIR).join(FILE_NAME);
        let (file, length) = self.platform.disk().open(&path).await?;
        let bytes = file.read(0, length.min(FILE_BYTES_MAX) as usize).await?;
        Marks::from_file(&bytes)
            .ok_or_else(|| io::Error::other("the file is damaged, or from a newer release"))
    }

    pub(super) async fn save_watermarks(self: Rc<Self>) {
        let mut saved = self.watermarks.0.borrow().clone();
        let mut has_failed = false;
        loop {
            self.pause(self.config.timeouts.suspect).await;
            if *self.watermarks.0.borrow() == saved {
                continue;
            }
            let marks = self.watermarks.0.borrow().clone();
            let written = self.write_watermarks(&marks).await;
            match &written {
                Ok(()) => saved = marks,
                Err(error) if !has_failed => {
                    tracing::warn!("cannot write {LOG_DIR}/{FILE_NAME}: {error}")
                }
                Err(_) => {}
            }
            has_failed = written.is_err();
        }
    }

    async fn write_watermarks(&self, marks: &Marks) -> io::Result<()> {
        let disk = self.platform.disk();
        let dir = self.config.dir.join(LOG_DIR);
        let temporary = dir.join(TEMPORARY_NAME);
        // If a leftover file cannot be removed, creation reports it.
        let _ = disk.remove(&temporary).await;
        let file = disk.create(&temporary, 0).await?;
        file.write(0, marks.to_file(file.alignment() as usize))
            .await?;
        file.sync().await?;
        disk.rename(&temporary, &dir.join(FILE_NAME)).await?;
        disk.sync_dir(&dir).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_or_truncated_file_is_refused() {
        let commit = Commit {
            cluster: [2; 32],
            term: 3,
            index: 4,
            reporter: MemberId(5),
            reporter_address: "east.example:7379".into(),
        };
        let marks = Marks {
            cluster: Some([1; 32]),
            members: [(MemberId(6), 7)].into(),
            groups: [(1, commit)].into(),
        };
        let file = marks.to_file(512);
        assert_eq!(Marks::from_file(&file), Some(marks));
        for bit in 0..file.len() * 8 {
            let mut damaged = file.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Marks::from_file(&damaged), None);
            assert_eq!(Marks::from_file(&file[..bit / 8]), None);
        }
    }
}
