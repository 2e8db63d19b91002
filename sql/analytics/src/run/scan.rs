//! Operators without inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use sql_executor::{Row, Scan};
use sql_planner::{Comparison, Expr, ExprKind, SubqueryKind};
use sql_types::{Datum, Type};

use super::advice::{Count, ScanCounts, count};
use super::{Execution, Frame, columns_of, parallel, references};
use crate::batch::{self, Batch, Batches, Column, Sink, produce};
use crate::error::{Failure, Result};
use crate::operator::{Kind, TableRead, Tree};
use crate::{catalog, is_system};

/// How many searches of one batch of an index join wait for the engine together.
const CONCURRENT_LOOKUPS: usize = 16;

/// The condition `value = ANY (list)`.
pub(crate) fn is_listed(value: &Expr, list: ExprKind) -> Expr {
    let list = Expr::new(list, Vec::new(), value.ty.array().unwrap_or(value.ty));
    Expr::new(
        ExprKind::CompareAny(Comparison::Eq),
        vec![value.clone(), list],
        Type::Bool,
    )
}

/// Sends some columns of rows.
async fn send_rows(sink: &Sink, rows: &[Row], columns: &[Column]) {
    for rows in rows.chunks(batch::MAX_ROWS) {
        let arrays = columns.iter().map(|(position, ty)| {
            batch::to_array(&mut rows.iter().map(|row| &row[*position]), *ty)
        });
        sink.send(Batch {
            arrays: arrays.collect(),
            rows: rows.len(),
        })
        .await;
    }
}

impl Execution {
    async fn row(&self, exprs: &[Expr], bytes: &mut usize) -> Result<Row> {
        let mut row = Vec::with_capacity(exprs.len());
        for expr in exprs {
            row.push(
                self.value(expr, true, &[])
                    .await
                    .and_then(|value| self.count(&value, bytes).map(|()| value))?,
            );
        }
        Ok(row)
    }
}

impl Frame {
    pub(super) fn scan(&self, read: &TableRead, outputs: &[Column]) -> Result<Vec<Batches>> {
        let table = &read.scan.table;
        let execution = &self.execution;
        let outputs: Vec<_> = outputs
            .iter()
            .map(|(id, ty)| (id - read.scan.first, *ty))
            .collect();
        if read.is_columnar {
            let layout = columns_of(references(&outputs).iter().chain(&read.filter));
            let positions = layout.iter().map(|(position, _)| *position).collect();
            let chunks = execution.resources.cache.scan(
                &execution.context,
                table,
                positions,
                execution.tuning.columnar_cache,
            );
            let scan_counts = ScanCounts::of_scan(&execution.context, read);
            let chunks = parallel::share(count(chunks, &scan_counts, Count::Read), self.streams);
            let streams = self.filter(chunks, &layout, read.filter.as_ref(), &outputs)?;
            return Ok(streams
                .into_iter()
                .map(|stream| count(stream, &scan_counts, Count::Returned))
                .collect());
        }
        let frame = self.with_streams(1);
        let mut filters = self.filters(read);
        let is_lookup = filters.len() > 1;
        let read = read.clone();
        let open = move |filter| {
            if is_system(&read.scan.table) {
                frame.system_scan(&read, filter, &outputs)
            } else {
                frame.search(&read, filter, &outputs)
            }
        };
        let batches = match filters.pop_if(|_| !is_lookup) {
            Some(filter) => open(filter)?,
            None => stream::iter(filters)
                .map(open)
                .try_flatten_unordered(CONCURRENT_LOOKUPS)
                .boxed(),
        };
        Ok(parallel::share(batches, self.streams))
    }

    /// The filter of each search. Keys of several parts are listed by their most varied part, for
    /// each value of the others.
    fn filters(&self, read: &TableRead) -> Vec<Option<Expr>> {
        let Some(keys) = self.keys.as_ref().filter(|_| !read.lookup.is_empty()) else {
            return vec![read.filter.clone()];
        };
        let variety = |(position, _): &&(usize, Expr)| {
            keys.iter()
                .map(|key| &key[*position])
                .collect::<BTreeSet<_>>()
                .len()
        };
        let mut parts: Vec<_> = read.lookup.iter().collect();
        parts.sort_by_cached_key(variety);
        let mut lists = BTreeMap::<_, BTreeSet<_>>::new();
        for key in keys.iter() {
            let mut values: Vec<_> = parts.iter().map(|(position, _)| &key[*position]).collect();
            let last = values.pop();
            lists.entry(values).or_default().extend(last);
        }
        let filters = lists.into_iter().map(|(fixed, list)| {
            let lists = fixed
                .into_iter()
                .map(|value| vec![value.clone()])
                .chain([list.into_iter().cloned().collect()]);
            let conditions = parts.iter().zip(lists).map(|((_, value), list)| {
                is_listed(value, ExprKind::Literal(Datum::Array(list.into())))
            });
            Some(Expr::and(
                read.filter.iter().cloned().chain(conditions).collect(),
            ))
        });
        filters.collect()
    }

    fn search(
        &self,
        read: &TableRead,
        filter: Option<Expr>,
        outputs: &[Column],
    ) -> Result<Batches> {
        let context = &self.execution.context;
        let types = batch::types(outputs);
        let scan = Scan::ordered(
            context,
            &read.scan.table,
            filter,
            outputs.iter().map(|(position, _)| *position).collect(),
            &read.order,
        )?;
        if !read.order.is_empty() && !scan.is_ordered() {
            return Err(Failure::internal(
                "an index no longer yields the planned order",
            ));
        }
        let rows = Arc::new(scan).stream_from_page(context, read.first_page);
        Ok(rows
            .map_ok(move |rows| Batch::from_rows(&rows, &types))
            .err_into()
            .boxed())
    }

    fn system_scan(
        &self,
        read: &TableRead,
        filter: Option<Expr>,
        outputs: &[Column],
    ) -> Result<Batches> {
        let layout = columns_of(references(outputs).iter().chain(&filter));
        let table = read.scan.table.clone();
        let context = self.execution.context.clone();
        let condition = filter.clone();
        let columns = layout.clone();
        let rows = produce(|sink| async move {
            send_rows(
                &sink,
                &catalog::rows(&table, condition.as_ref(), &context).await?,
                &columns,
            )
            .await;
            Ok(())
        });
        Ok(self
            .filter(vec![rows], &layout, filter.as_ref(), outputs)?
            .remove(0))
    }

    pub(super) fn values_list(&self, operator: &Tree) -> Batches {
        let execution = self.execution.clone();
        let operator = operator.clone();
        produce(|sink| async move {
            let Kind::Values(columns, lists) = &operator.kind else {
                return Err(Failure::internal("not a VALUES list"));
            };
            let mut rows = Vec::new();
            let mut bytes = 0;
            let max_rows = if lists.iter().flatten().any(Expr::is_row_wise) {
                1
            } else {
                batch::MAX_ROWS
            };
            for (number, list) in lists.iter().enumerate() {
                rows.push(execution.row(list, &mut bytes).await?);
                if rows.len() == max_rows || bytes >= batch::MAX_BYTES || number + 1 == lists.len()
                {
                    sink.send(Batch::from_rows(
                        &std::mem::take(&mut rows),
                        &batch::types(columns),
                    ))
                    .await;
                    bytes = 0;
                }
            }
            Ok(())
        })
    }

    pub(super) fn shared(
        &self,
        expr: &Expr,
        positions: Vec<usize>,
        outputs: &[Column],
    ) -> Result<Batches> {
        let ExprKind::Subquery(subquery) = &expr.kind else {
            return Err(Failure::internal("a shared relation is not a subquery"));
        };
        let execution = self.execution.clone();
        let subquery = subquery.clone();
        let outer = expr.args.clone();
        let columns: Vec<_> = positions.into_iter().zip(batch::types(outputs)).collect();
        Ok(produce(|sink| async move {
            let outer = execution.row(&outer, &mut 0).await?;
            // The condition that an `IN` list comes from may be checked again, and must then find
            // the same rows in the cache.
            if subquery.kind == SubqueryKind::Rows
                && let Some(mut batches) = execution.context.shared_rows(&subquery, &outer).await?
            {
                while let Some(rows) = batches.try_next().await? {
                    send_rows(&sink, &rows, &columns).await;
                }
                return Ok(());
            }
            let rows = subquery.rows(&outer, &*execution.context).await?;
            send_rows(&sink, &rows, &columns).await;
            Ok(())
        }))
    }

    pub(super) fn work_table(&self, id: usize) -> Result<Batches> {
        let table = self.work_tables.iter().rfind(|(own, _)| *own == id);
        let batches = table
            .ok_or_else(|| {
                sql_types::Error::unsupported("a recursive reference inside a subquery")
            })?
            .1
            .clone();
        Ok(stream::iter(0..batches.len())
            .map(move |position| Ok(batches[position].clone()))
            .boxed())
    }
}
