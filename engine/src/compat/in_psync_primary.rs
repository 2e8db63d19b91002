//! The released enums of Redis-protocol replication. They cannot gain variants, so the engine has
//! enums of its own.

use crate::psync::primary::{Chunk, CurrentPiece, Message, ReplicaId, SyncRequest};
use ::base::request::{ReplyHandle, TxnId};
use ::base::slot_map::CoreId;
use netio::ConnId;
use std::sync::Arc;

/// Replication messages between cores.
#[derive(Debug)]
pub enum PsyncMessage {
    Wish(SyncRequest),
    Acked(ReplicaId, u64),
    Gone(ReplicaId),
    Effects(Vec<Piece>),
    Wait(ReplyHandle, u64),
    Unwait(ReplyHandle),
    Prepare(u64),
    Go {
        number: u64,
        to: ReplicaId,
        walks: bool,
        libraries: bool,
    },
    Cancel(u64),
    Off,
    Begin {
        conn: ConnId,
        id: String,
        offset: u64,
    },
    Continue {
        conn: ConnId,
        id: String,
        chunks: Vec<Arc<[u8]>>,
    },
    Stream {
        conn: ConnId,
        bytes: Arc<[u8]>,
    },
    Drop {
        conn: ConnId,
        why: &'static str,
    },
    Leaf {
        conn: ConnId,
        number: u64,
        bytes: Vec<u8>,
        is_open: bool,
        is_last: bool,
    },
    Taken(u64, usize),
    Mark(ReplyHandle),
    Reached {
        ticket: ReplyHandle,
        replicas: u64,
        is_enough: bool,
    },
}

/// An ordered message to the coordinator.
#[derive(Debug)]
pub enum Piece {
    Commands(Chunk),
    Everywhere {
        joint: Option<TxnId>,
        swaps: bool,
        chunk: Chunk,
    },
    Mark(CoreId, ReplyHandle),
    Prepared(u64),
    Walked(u64),
    Failed(u64, &'static str),
    Broken(&'static str),
}

/// Defines a function for each direction, from the variants that both enums have. `converted` lists
/// the variants whose content is converted too.
macro_rules! conversions {
    (
        $released:ident => fn $from_released:ident, $current:ident => fn $into_released:ident;
        $($name:ident $(($($position:ident),+))? $({ $($field:ident),+ })?,)+
        $(; converted $list:ident => $from_item:ident, $into_item:ident)?
    ) => {
        pub(super) fn $from_released(released: $released) -> $current {
            match released {
                $(
                    $released::$name $(($($position),+))? $({ $($field),+ })?
                    => $current::$name $(($($position),+))? $({ $($field),+ })?,
                )+
                $(
                    $released::$list(items) => {
                        $current::$list(items.into_iter().map($from_item).collect())
                    }
                )?
            }
        }

        /// `None` for what only a running server sends, and no release had.
        pub(super) fn $into_released(current: $current) -> Option<$released> {
            match current {
                $(
                    $current::$name $(($($position),+))? $({ $($field),+ })?
                    => Some($released::$name $(($($position),+))? $({ $($field),+ })?),
                )+
                $(
                    $current::$list(items) => {
                        Some($released::$list(items.into_iter().filter_map($into_item).collect()))
                    }
                )?
                _ => None,
            }
        }
    };
}

conversions! {
    PsyncMessage => fn current_psync_message, Message => fn released_psync_message;
    Wish(a),
    Acked(a, b),
    Gone(a),
    Wait(a, b),
    Unwait(a),
    Prepare(a),
    Go { number, to, walks, libraries },
    Cancel(a),
    Off,
    Begin { conn, id, offset },
    Continue { conn, id, chunks },
    Stream { conn, bytes },
    Drop { conn, why },
    Leaf { conn, number, bytes, is_open, is_last },
    Taken(a, b),
    Mark(a),
    Reached { ticket, replicas, is_enough },
    ; converted Effects => current_piece, released_piece
}

conversions! {
    Piece => fn current_piece, CurrentPiece => fn released_piece;
    Commands(a),
    Everywhere { joint, swaps, chunk },
    Mark(a, b),
    Prepared(a),
    Walked(a),
    Failed(a, b),
    Broken(a),
}
