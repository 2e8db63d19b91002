//! The messages of `proto/etcd`. They are also the gateway's model of the store, so etcd calls need
//! no second conversion.

#![allow(dead_code, clippy::enum_variant_names, reason = "generated code")]

mod mvccpb {
    include!("../../proto/generated/mvccpb.rs");
}
mod etcdserverpb {
    include!("../../proto/generated/etcdserverpb.rs");
}
mod v3lockpb {
    include!("../../proto/generated/v3lockpb.rs");
}
mod v3electionpb {
    include!("../../proto/generated/v3electionpb.rs");
}

pub use {etcdserverpb::*, mvccpb::*, v3electionpb::*, v3lockpb::*};

/// The encoded `FileDescriptorSet`.
pub(crate) const DESCRIPTORS: &[u8] = include_bytes!("../../proto/generated/etcd.bin");

/// A header with only a revision.
pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..ResponseHeader::default()
    })
}

/// The revision in a header.
pub(crate) fn revision(header: Option<ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}

impl Event {
    pub fn key(&self) -> &[u8] {
        self.kv.as_ref().map_or(&[], |entry| &entry.key)
    }

    pub fn revision(&self) -> i64 {
        self.kv.as_ref().map_or(0, |entry| entry.mod_revision)
    }
}

impl Compare {
    /// The condition that a field of `key` equals `operand`.
    pub(crate) fn equals(key: bytes::Bytes, operand: compare::TargetUnion) -> Compare {
        Compare {
            key,
            target: operand.target().into(),
            target_union: Some(operand),
            ..Compare::default()
        }
    }
}

impl compare::TargetUnion {
    /// The field that this operand is compared with.
    pub(crate) fn target(&self) -> compare::CompareTarget {
        match self {
            Self::Version(_) => compare::CompareTarget::Version,
            Self::CreateRevision(_) => compare::CompareTarget::Create,
            Self::ModRevision(_) => compare::CompareTarget::Mod,
            Self::Value(_) => compare::CompareTarget::Value,
            Self::Lease(_) => compare::CompareTarget::Lease,
        }
    }
}

impl TxnRequest {
    /// One operation under an optional condition.
    pub(crate) fn guarded(condition: Option<Compare>, request: request_op::Request) -> TxnRequest {
        TxnRequest {
            compare: condition.into_iter().collect(),
            success: vec![RequestOp {
                request: Some(request),
            }],
            failure: Vec::new(),
        }
    }
}
