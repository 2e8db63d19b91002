//! Public paths of earlier releases, re-exported so that code written against them still compiles.
//! Do not use them in new code.

#![allow(missing_docs)]

mod found;
mod methods;
mod scan;

pub mod log {
    pub use crate::wal::{
        Blocks, Body, Cores, Entries, Entry, FRAME_HEADER_BYTES, FRAME_VOUCHED_BYTES, FoundPart,
        FrameFlags, FrameHeader, FrameKind, FrameSpec, Generation, GenerationManifest as Opening,
        LogError, Lsn, MANIFEST_NAME, Manifest, NodeId, PARTITION_ALL, Part, PartMode, Plan,
        SEGMENT_HEADER_BYTES, Scan, Section, SegmentHeader, SegmentKind, StreamId, Tail, TakeBlock,
        Words, appended, encode, encode_command, end_group, entries, frame_at, frame_bytes,
        frame_header, gap, gap_filled, gap_of, opening_generation, opening_name, read_block,
        retired_bytes, segment_name, segment_of, snapshot_file_core, snapshot_file_name,
        snapshot_id, snapshot_name,
    };
}

pub mod retold {
    pub use crate::command::changes::key_of;
    pub use crate::propagation::Propagation as Retold;
}

pub mod rights {
    pub use crate::acl::{
        BadRule, Denial, Find, OrderedMap, Permissions as Rights, Reach, SYNTAX, UNKNOWN_COMMAND,
        by_number,
    };
}

pub mod touched {
    pub use crate::modified_keys::{Fate, LookupCounts, ModifiedKeys as Touched, Touch};
}

pub mod slot {
    pub use ::wire::slot::{SLOT_COUNT, Slot};
}

pub mod wire {
    pub use ::wire::{
        Args, Extent, Garbled, Limits, Malformed, Parsed, Partial, Proto, REQUEST_BYTES_MAX, Reply,
        Span, Value, parse, parse_rest, put_request, split_words,
    };

    pub mod reply {
        pub use ::wire::reply::{Proto, Reply};
    }

    pub mod request {
        pub use ::wire::request::{
            Args, Limits, Malformed, Parsed, Partial, REQUEST_BYTES_MAX, Span, parse, parse_rest,
            put_request, split_words,
        };
    }

    pub mod value {
        pub use ::wire::value::{Extent, Garbled, Value};
    }
}

/// Re-exported by [`crate::command`].
pub(crate) mod in_command {
    pub use crate::command::{blocking as patience, errors as texts, hash_expire as fields};
}

/// Re-exported by [`crate::command::scan`].
pub(crate) mod in_scan {
    pub use super::scan::{Filter, KindFilter};
}

/// Re-exported by [`crate::command::sorted_sets`].
pub(crate) mod in_sorted_sets {
    pub mod walk {
        pub use crate::command::sorted_sets::members::{zrandmember, zscan};
    }
}

/// Re-exported by [`crate::shard`].
pub(crate) mod in_shard {
    pub use super::found::Found;
}

/// Re-exported by [`crate::propagation`].
pub(crate) mod in_propagation {
    pub use crate::command::changes::key_of;
}

pub use crate::Prefaulter as Ground;
pub use ::wire::slot::Slot;
