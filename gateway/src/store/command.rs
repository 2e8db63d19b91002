//! Builds the RESP commands of the versioned store.

use super::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use super::pb::range_request::{SortOrder, SortTarget};
use super::pb::request_op::Request;
use super::pb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use crate::pool::PoolError;
use bytes::Bytes;

/// A command name and its arguments.
#[derive(Clone)]
pub(crate) struct Command(pub(super) Vec<Bytes>);

impl Command {
    pub(crate) fn new(name: &'static str) -> Command {
        Command(Vec::with_capacity(8)).arg(name)
    }

    pub(crate) fn arg(mut self, arg: impl Into<Bytes>) -> Command {
        self.0.push(arg.into());
        self
    }

    pub(crate) fn number(self, number: i64) -> Command {
        self.arg(number.to_string())
    }

    pub(crate) fn flag(self, name: &'static str, is_set: bool) -> Command {
        if is_set { self.arg(name) } else { self }
    }

    pub(crate) fn option(self, name: &'static str, number: Option<i64>) -> Command {
        self.named(name, number.map(|number| number.to_string()))
    }

    pub(crate) fn named(self, name: &'static str, value: Option<impl Into<Bytes>>) -> Command {
        match value {
            Some(value) => self.arg(name).arg(value),
            None => self,
        }
    }

    pub(crate) fn args(&self) -> &[Bytes] {
        &self.0
    }

    /// Adds an option for which etcd treats zero and less as absent.
    pub(crate) fn positive(self, name: &'static str, number: i64) -> Command {
        self.option(name, (number > 0).then_some(number))
    }

    pub(super) fn keys(self, key: &Bytes, end: &Bytes) -> Command {
        let command = self.arg(key.clone());
        // etcd rejects an empty key even as the start of a range. The store does so only for a
        // single key.
        if key.is_empty() || end.is_empty() {
            command
        } else {
            command.arg("TO").arg(end.clone())
        }
    }

    pub(super) fn range(self, request: &RangeRequest, is_paged: bool) -> Command {
        let command = self
            .keys(&request.key, &request.range_end)
            .positive("REV", request.revision)
            .positive("LIMIT", request.limit)
            .positive("MINMOD", request.min_mod_revision)
            .positive("MAXMOD", request.max_mod_revision)
            .positive("MINCREATE", request.min_create_revision)
            .positive("MAXCREATE", request.max_create_revision)
            .flag("KEYSONLY", request.keys_only)
            .flag("COUNTONLY", request.count_only)
            .flag("PAGED", is_paged && !request.range_end.is_empty())
            .flag("DESC", request.sort_order() == SortOrder::Descend);
        match request.sort_target() {
            SortTarget::Key => command,
            target => command.arg("SORT").arg(target.as_str_name()),
        }
    }

    pub(super) fn put(self, request: &PutRequest) -> Command {
        self.arg(request.key.clone())
            .arg(request.value.clone())
            .option("LEASE", (request.lease != 0).then_some(request.lease))
            .flag("PREV", request.prev_kv)
            .flag("KEEPVALUE", request.ignore_value)
            .flag("KEEPLEASE", request.ignore_lease)
    }

    pub(super) fn delete(self, request: &DeleteRangeRequest) -> Command {
        let is_paged = request.prev_kv && !request.range_end.is_empty();
        self.keys(&request.key, &request.range_end)
            .flag("PREV", request.prev_kv)
            .flag("PAGED", is_paged)
    }

    /// The protobuf decoder has already limited the depth of `request`.
    pub(super) fn txn(mut self, request: &TxnRequest) -> Result<Command, PoolError> {
        for (index, compare) in request.compare.iter().enumerate() {
            self = self
                .arg(if index == 0 { "IF" } else { "AND" })
                .compare(compare)?;
        }
        for (keyword, operations) in [("THEN", &request.success), ("ELSE", &request.failure)] {
            self = self.flag(keyword, !operations.is_empty());
            for operation in operations {
                self = match &operation.request {
                    Some(Request::RequestRange(range)) => self.arg("RANGE").range(range, true),
                    Some(Request::RequestPut(put)) => self.arg("PUT").put(put),
                    Some(Request::RequestDeleteRange(delete)) => self.arg("DEL").delete(delete),
                    Some(Request::RequestTxn(txn)) => self.arg("TXN").txn(txn)?.arg("END"),
                    None => {
                        return Err(PoolError::Refused(
                            "NOKEY empty operation in a transaction".to_owned(),
                        ));
                    }
                };
            }
        }
        Ok(self)
    }

    fn compare(self, compare: &Compare) -> Result<Command, PoolError> {
        let invalid = |error| PoolError::Refused(format!("ERR invalid comparison: {error}"));
        let target = CompareTarget::try_from(compare.target).map_err(invalid)?;
        let operator = match CompareResult::try_from(compare.result).map_err(invalid)? {
            CompareResult::Equal => "=",
            CompareResult::Greater => ">",
            CompareResult::Less => "<",
            CompareResult::NotEqual => "!=",
        };
        let command = self
            .arg(target.as_str_name())
            .keys(&compare.key, &compare.range_end)
            .arg(operator);
        // As in etcd, an operand for another field counts as absent.
        Ok(
            match compare
                .target_union
                .clone()
                .filter(|operand| operand.target() == target)
            {
                Some(TargetUnion::Value(value)) => command.arg(value),
                Some(
                    TargetUnion::Version(n)
                    | TargetUnion::CreateRevision(n)
                    | TargetUnion::ModRevision(n)
                    | TargetUnion::Lease(n),
                ) => command.number(n),
                None => command.arg(if target == CompareTarget::Value {
                    ""
                } else {
                    "0"
                }),
            },
        )
    }
}

/// Whether neither branch of a transaction writes.
pub(super) fn is_read_only(request: &TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|operation| match &operation.request {
            Some(Request::RequestTxn(nested)) => is_read_only(nested),
            other => matches!(other, Some(Request::RequestRange(_))),
        })
}
