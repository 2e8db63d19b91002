//! Segment files, in the WAL's header and frame format.
//!
//! Each frame is one synced write, and only one write is in flight. An invalid frame is therefore a
//! torn write if it is the last, and damage if a valid one follows. Frames are numbered across
//! segments, which reveals a missing segment or tail.

use super::record::Record;
use crate::encoding::Encoding;
use crate::platform::{Disk, File};
use crate::{Codec, Error, FrameDecoder, FrameEncoder, MemberId};
use shards::wal::{
    FRAME_HEADER_BYTES, FrameFlags, FrameHeader, FrameSpec, Generation, Lsn, NodeId,
    SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind, StreamId,
};
use shards::wal::{frame_at, frame_bytes, frame_header};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The first byte of a frame's payload.
const RECORDS_VERSION: u8 = 1;
/// Distinguishes the header from that of a core's WAL.
const STREAM: StreamId = StreamId {
    generation: Generation(0),
    core: u16::MAX,
};

pub(crate) fn file_name(number: u64) -> String {
    format!("{number:08}.log")
}

pub(crate) fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(".log")?
        .parse()
        .ok()
        .filter(|&number| file_name(number) == name)
}

#[derive(Clone)]
pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    pub(crate) header: SegmentHeader,
    seed: u32,
}

/// What distinguishes a frame, apart from its records.
#[derive(Clone, Copy)]
pub(super) struct FramePlace {
    pub(super) offset: u64,
    number: u64,
    time_ms: u64,
}

pub(crate) struct Frame<'a> {
    pub(crate) header: FrameHeader,
    stored: &'a [u8],
    pub(crate) range: Range<u64>,
}

impl Segment {
    /// Reads a whole file.
    pub(crate) async fn load(
        disk: &dyn Disk,
        path: PathBuf,
    ) -> Result<(Rc<Segment>, Vec<u8>), Error> {
        let (file, length) = disk.open(&path).await.map_err(Error::io("open", &path))?;
        let bytes = file
            .read(0, length as usize)
            .await
            .map_err(Error::io("read", &path))?;
        let (header, seed) = SegmentHeader::read(&bytes)
            .map_err(|error| Error::unreadable(&path, error.place, error.why))?;
        if header.kind != SegmentKind::Log
            || header.stream != STREAM
            || bytes.len() < SEGMENT_HEADER_BYTES
        {
            return Err(Error::unreadable(
                &path,
                0,
                "the file is not a complete Raft log segment",
            ));
        }
        Ok((Rc::new(Segment { path, header, seed }), bytes))
    }

    /// The consecutive valid frames at the start of `bytes`, which were read from `start`.
    pub(crate) fn frames<'a>(
        &'a self,
        bytes: &'a [u8],
        start: u64,
    ) -> impl Iterator<Item = Frame<'a>> {
        let mut offset = start;
        std::iter::from_fn(move || {
            let (header, stored) =
                frame_at(bytes.get((offset - start) as usize..)?, offset, self.seed)?;
            offset += frame_bytes(stored.len(), self.header.align_bytes) as u64;
            Some(Frame {
                header,
                stored,
                range: header.at..offset,
            })
        })
    }

    /// Examines what follows the frames that stop at `end`. Returns whether it is a torn write.
    pub(crate) fn check_tail(&self, file: &[u8], end: u64) -> Result<bool, Error> {
        let start = file.len().min(end as usize);
        let alignment = self.header.align_bytes as usize;
        let torn = file[start..]
            .chunks(4096)
            .any(|block| block != &[0; 4096][..block.len()]);
        let is_frame = |at: usize| frame_at(&file[at..], at as u64, self.seed).is_some();
        // A segment gets its name only after its first frame is durable.
        if start == SEGMENT_HEADER_BYTES
            || torn && (start..file.len()).step_by(alignment).any(is_frame)
        {
            return Err(self.damaged(end));
        }
        Ok(torn)
    }

    pub(crate) fn damaged(&self, offset: u64) -> Error {
        Error::unreadable(
            &self.path,
            offset,
            "a frame that was synced is damaged or missing",
        )
    }

    pub(crate) fn decoder(&self, codec: &dyn Codec) -> Result<Box<dyn FrameDecoder>, Error> {
        codec
            .decoder(&self.header)
            .map_err(|reason| Error::unreadable(&self.path, 0, reason))
    }

    /// A whole frame, with its header and padding.
    pub(super) fn encode_frame(
        &self,
        encoder: &mut dyn FrameEncoder,
        records: &Vec<Record>,
        place: FramePlace,
    ) -> Vec<u8> {
        let record_bytes: usize = records.iter().map(Record::bytes).sum();
        let mut frame = Vec::with_capacity(record_bytes + 2 * SEGMENT_HEADER_BYTES);
        frame.resize(FRAME_HEADER_BYTES, 0);
        frame.push(RECORDS_VERSION);
        let mut frame = records.encode(frame);
        let raw = &frame[FRAME_HEADER_BYTES..];
        let mut spec = FrameSpec {
            at: place.offset,
            first_lsn: Lsn(place.number),
            synced_lsn: Lsn(0),
            clock_ms: place.time_ms,
            entry_count: records.len() as u32,
            raw_bytes: raw.len() as u32,
            flags: FrameFlags::BLOCK,
            key_number: 0,
        };
        let stored = encoder.encode(&mut spec, raw);
        let length = frame_bytes(stored.len(), self.header.align_bytes);
        let header = frame_header(&spec, stored, self.seed);
        // Records that are neither compressed nor encrypted are in their place already.
        if !std::ptr::eq(stored, raw) {
            let mut sealed = Vec::with_capacity(length);
            sealed.resize(FRAME_HEADER_BYTES, 0);
            sealed.extend_from_slice(stored);
            frame = sealed;
        }
        frame[..FRAME_HEADER_BYTES].copy_from_slice(&header);
        frame.resize(length, 0);
        frame
    }

    pub(crate) fn records(
        &self,
        decoder: &mut dyn FrameDecoder,
        frame: &Frame<'_>,
    ) -> Result<Vec<Record>, Error> {
        let unreadable = |reason: String| Error::unreadable(&self.path, frame.range.start, reason);
        frame
            .header
            .kind()
            .map_err(|error| unreadable(error.why.into()))?;
        match decoder
            .decode(&frame.header, frame.stored)
            .map_err(unreadable)?
        {
            [RECORDS_VERSION, records @ ..] => Vec::decode(records)
                .ok_or_else(|| unreadable("the frame's records are malformed".into())),
            _ => Err(unreadable(
                "the frame was written by a newer release".into(),
            )),
        }
    }
}

/// The parameters of a new segment.
pub(crate) struct NewSegment {
    pub(crate) id: MemberId,
    pub(crate) number: u64,
    pub(crate) first_frame: u64,
    pub(crate) preallocate: u64,
    pub(crate) time_ms: u64,
    pub(crate) random: u64,
}

pub(crate) struct SegmentWriter {
    pub(crate) segment: Rc<Segment>,
    pub(crate) offset: u64,
    pub(crate) next_frame: u64,
    file: Box<dyn File>,
    encoder: Box<dyn FrameEncoder>,
}

impl SegmentWriter {
    /// Creates a segment with its first frame, atomically.
    pub(crate) async fn create(
        disk: &dyn Disk,
        codec: &dyn Codec,
        dir: &Path,
        new: NewSegment,
        first: &[Record],
    ) -> Result<Self, Error> {
        let temporary = dir.join("segment.tmp");
        let path = dir.join(file_name(new.number));
        // If a leftover file cannot be removed, creation reports it.
        let _ = disk.remove(&temporary).await;
        let created = disk.create(&temporary, new.preallocate).await;
        if created.is_err() {
            // A failed allocation may keep all the space that was free.
            let _ = disk.remove(&temporary).await;
        }
        let file = created.map_err(Error::io("create", &temporary))?;
        let key_number = codec.key_number();
        let header = SegmentHeader {
            kind: SegmentKind::Log,
            node: NodeId(u128::from(new.id.0).to_le_bytes()),
            stream: STREAM,
            core_count: 0,
            partitions: 0..0,
            seq: new.number,
            created_ms: new.time_ms,
            align_bytes: file.alignment(),
            key_number,
            nonce_prefix: if key_number == 0 {
                0
            } else {
                new.random as u32
            },
            room_bytes: new.preallocate,
        };
        let encoder = codec.encoder(&header).map_err(Error::Config)?;
        let mut bytes = header.to_bytes().to_vec();
        let segment = Rc::new(Segment {
            path: path.clone(),
            seed: header.seed(),
            header,
        });
        let mut writer = SegmentWriter {
            segment,
            offset: bytes.len() as u64,
            next_frame: new.first_frame,
            file,
            encoder,
        };
        bytes.extend(writer.frame(&first.to_vec(), new.time_ms));
        writer
            .file
            .write(0, bytes)
            .await
            .map_err(Error::io("write", &temporary))?;
        writer
            .file
            .sync()
            .await
            .map_err(Error::io("sync", &temporary))?;
        disk.rename(&temporary, &path)
            .await
            .map_err(Error::io("rename", &temporary))?;
        disk.sync_dir(dir).await.map_err(Error::io("sync", dir))?;
        Ok(writer)
    }

    pub(super) fn next_place(&self, time_ms: u64) -> FramePlace {
        FramePlace {
            offset: self.offset,
            number: self.next_frame,
            time_ms,
        }
    }

    /// Moves past a frame of this length, and returns its range in the file.
    pub(super) fn advance(&mut self, length: usize) -> Range<u64> {
        let start = self.offset;
        self.offset += length as u64;
        self.next_frame += 1;
        start..self.offset
    }

    fn frame(&mut self, records: &Vec<Record>, time_ms: u64) -> Vec<u8> {
        let place = self.next_place(time_ms);
        let frame = self
            .segment
            .encode_frame(&mut *self.encoder, records, place);
        self.advance(frame.len());
        frame
    }

    /// Writes one durable frame, and returns its range in the file. `extend` allocates a range that
    /// ends past the preallocated space.
    pub(crate) async fn append(
        &mut self,
        records: &Vec<Record>,
        time_ms: u64,
        extend: impl AsyncFnOnce(&Path, Range<u64>) -> Result<(), Error>,
    ) -> Result<Range<u64>, Error> {
        let start = self.offset;
        let frame = self.frame(records, time_ms);
        if self.offset > self.segment.header.room_bytes {
            extend(&self.segment.path, start..self.offset).await?;
        }
        self.file
            .write(start, frame)
            .await
            .map_err(Error::io("write", &self.segment.path))?;
        Ok(start..self.offset)
    }
}
