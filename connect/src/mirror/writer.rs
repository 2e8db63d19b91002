//! Turns rows into the target's operations. It queues them, so that one exchange with PostgreSQL
//! evaluates the filters of many rows.

use super::catalog::Table;
use super::filter::{Arguments, Filter, Verdict};
use super::row::{Format, Operation};
use super::target::{Position, Target};
use crate::error::Result;
use crate::postgres::connection::Connection;
use crate::postgres::pgoutput::Datum;
use std::collections::VecDeque;
use std::rc::Rc;

const QUEUE_LENGTH_MAX: usize = 500;
const QUEUE_BYTES_MAX: usize = 1 << 20;

struct Write {
    key: String,
    operation: Operation,
    /// `None` for a row that a query has returned.
    position: Option<Position>,
    /// If this does not hold, the key is deleted instead.
    condition: Option<(Rc<Filter>, Arguments)>,
    ends_transaction: bool,
}

pub(super) struct Writer<'a> {
    pub(super) target: Target<'a>,
    format: Format,
    queue: VecDeque<Write>,
    queued_bytes: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(target: Target<'a>, format: Format) -> Writer<'a> {
        Writer {
            target,
            format,
            queue: VecDeque::new(),
            queued_bytes: 0,
        }
    }

    pub(super) fn put(
        &mut self,
        catalog: &mut Connection,
        table: &Table,
        key: String,
        row: &[Datum<'_>],
        position: Option<Position>,
    ) -> Result<()> {
        let mut condition = None;
        if let Some(filter) = &table.filter {
            let Some(arguments) = filter.arguments(row) else {
                return self.push(catalog, key, Operation::defer(), position);
            };
            self.queued_bytes += arguments.iter().flatten().map(String::len).sum::<usize>();
            condition = Some((filter.clone(), arguments));
        }
        let operation = self.format.write(table, row);
        self.enqueue(
            catalog,
            Write {
                key,
                operation,
                position,
                condition,
                ends_transaction: false,
            },
        )
    }

    pub(super) fn push(
        &mut self,
        catalog: &mut Connection,
        key: String,
        operation: Operation,
        position: Option<Position>,
    ) -> Result<()> {
        self.enqueue(
            catalog,
            Write {
                key,
                operation,
                position,
                condition: None,
                ends_transaction: false,
            },
        )
    }

    pub(super) fn end_transaction(&mut self) {
        if let Some(last) = self.queue.back_mut() {
            last.ends_transaction = true;
        }
    }

    /// Returns once Corewheel has committed all writes.
    pub(super) fn flush(&mut self, catalog: &mut Connection) -> Result<()> {
        self.drain(catalog)?;
        self.target.flush()
    }

    /// It drains first, so that the last write stays available to [`Writer::end_transaction`].
    fn enqueue(&mut self, catalog: &mut Connection, write: Write) -> Result<()> {
        if self.queue.len() >= QUEUE_LENGTH_MAX || self.queued_bytes >= QUEUE_BYTES_MAX {
            self.drain(catalog)?;
        }
        self.queued_bytes += write.key.len() + write.operation.args.size_bytes();
        self.queue.push_back(write);
        Ok(())
    }

    fn drain(&mut self, catalog: &mut Connection) -> Result<()> {
        while let Some(filter) = self
            .queue
            .iter()
            .find_map(|write| Some(write.condition.as_ref()?.0.clone()))
        {
            self.apply_filter(catalog, &filter)?;
        }
        self.queued_bytes = 0;
        while let Some(write) = self.queue.pop_front() {
            self.target
                .push(write.key.into(), write.operation, write.position)?;
            if write.ends_transaction {
                self.target.reserve()?;
            }
        }
        Ok(())
    }

    fn apply_filter(&mut self, catalog: &mut Connection, filter: &Rc<Filter>) -> Result<()> {
        let has_filter = |write: &&mut Write| {
            write
                .condition
                .as_ref()
                .is_some_and(|(own, _)| Rc::ptr_eq(own, filter))
        };
        let writes: Vec<_> = self.queue.iter_mut().filter(has_filter).collect();
        let rows: Vec<_> = writes
            .iter()
            .filter_map(|write| Some(&write.condition.as_ref()?.1))
            .collect();
        let verdicts = filter.evaluate(catalog, &rows)?;
        for (write, verdict) in writes.into_iter().zip(verdicts) {
            write.condition = None;
            match verdict {
                Verdict::Match => {}
                Verdict::Mismatch => write.operation = Operation::discard(),
                Verdict::Error(cause) => write.operation = Operation::reject(&cause),
            }
        }
        Ok(())
    }
}
