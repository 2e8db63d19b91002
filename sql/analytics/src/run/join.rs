//! Joins. One input is held in a hash table, and the rows of the other are matched with it in their
//! order.
//!
//! If the held input exceeds `work_mem`, both are split by their keys into runs of the temporary
//! file, which are then joined pairwise.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arrow::array::{ArrayRef, UInt32Array, new_empty_array, new_null_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use sql_planner::{Expr, JoinKind};
use sql_types::{Budget, Datum, Type};

use super::advice::{Count, ScanCounts, count};
use super::hash_table::{ENTRY_BYTES, HashTable, Hasher, Pairs};
use super::{Execution, Frame, columns_of, parallel, positional, references};
use crate::batch::{self, Batch, Batches, Column, Sink, data_type, key_array, key_type, produce};
use crate::error::Result;
use crate::operator::{Join, JoinMethod, Tree};
use crate::spill::Run;

/// The most pairs of rows that are checked or returned together.
const PAIRS_MAX: usize = 4096;
const PARTITION_BITS: u32 = 4;
/// How often input is split again. What is still too large then, such as the rows of one key, must
/// fit in the statement's memory.
const SPLITS_MAX: u32 = 3;
/// The size of an index join's first batch. Later ones grow, because a `LIMIT` may need only the
/// first.
const FIRST_LOOKUP_ROWS: usize = 32;

/// The roles of the inputs.
const HELD: usize = 0;
const PROBE: usize = 1;

/// The batches of either input have some columns, followed by the keys.
struct Spec {
    execution: Arc<Execution>,
    columns: [Vec<Column>; 2],
    keys: [Vec<Type>; 2],
    returns_pairs: bool,
    /// For each input, whether its matched or its unmatched rows are returned by themselves.
    returns_alone: [Option<bool>; 2],
    residual: Vec<Expr>,
    /// The input, position and type of each column of the residual condition, and of the result.
    checked: Vec<Source>,
    outputs: Vec<Source>,
}

type Source = (usize, usize, Type);

struct Held {
    rows: Batch,
    table: HashTable,
    /// The probe streams that have not ended.
    readers: AtomicUsize,
    _budget: Budget,
}

/// Takes columns from rows of the inputs. An input without rows gives NULLs.
fn assemble(sources: &[Source], inputs: [Option<(&Batch, &UInt32Array)>; 2]) -> Result<Batch> {
    let rows = inputs
        .iter()
        .flatten()
        .next()
        .map_or(0, |(_, rows)| rows.len());
    let column = |(input, position, ty): &Source| match inputs[*input] {
        Some((batch, rows)) => take(&batch.arrays[*position], rows, None),
        None => Ok(new_null_array(&data_type(*ty), rows)),
    };
    Ok(Batch {
        arrays: sources.iter().map(column).collect::<Result<_, _>>()?,
        rows,
    })
}

impl Spec {
    fn keys_of<'a>(&self, input: usize, batch: &'a Batch) -> &'a [ArrayRef] {
        &batch.arrays[self.columns[input].len()..]
    }

    /// Replaces the values of the keys with their comparable form.
    fn keyed(self: &Arc<Self>, input: usize, batches: Batches) -> Batches {
        let spec = self.clone();
        let convert = move |batch: Result<Batch>| {
            let mut batch = batch?;
            for (array, ty) in batch.arrays[spec.columns[input].len()..]
                .iter_mut()
                .zip(&spec.keys[input])
            {
                *array = key_array(array, *ty)?;
            }
            Ok(batch)
        };
        batches.map(convert).boxed()
    }

    /// Reads the held input, and returns the results for the probe streams.
    fn join(
        self: Arc<Self>,
        mut input: Batches,
        probes: Vec<Batches>,
        splits: u32,
    ) -> BoxFuture<'static, Result<Vec<Batches>>> {
        Box::pin(async move {
            let mut batches = Vec::new();
            let mut budget = self.execution.context.memory().budget();
            while let Some(batch) = input.try_next().await? {
                budget.charge_bytes(batch.size() + ENTRY_BYTES * batch.rows)?;
                batches.push(batch.compact()?);
                if splits > 0
                    && !self.keys[HELD].is_empty()
                    && budget.bytes() > self.execution.tuning.work_bytes
                {
                    let inputs = [
                        stream::iter(batches).map(Ok).chain(input).boxed(),
                        stream::iter(probes).flatten().boxed(),
                    ];
                    return Ok(vec![produce(|sink| {
                        self.join_in_parts(inputs, splits - 1, sink)
                    })]);
                }
            }
            if batches.is_empty() {
                if self.returns_alone[PROBE] != Some(false) {
                    return Ok(Vec::new());
                }
                let types = self.columns[HELD]
                    .iter()
                    .map(|(_, ty)| data_type(*ty))
                    .chain(self.keys[HELD].iter().map(|ty| key_type(*ty)));
                batches.push(Batch {
                    arrays: types.map(|ty| new_empty_array(&ty)).collect(),
                    rows: 0,
                });
            }
            let rows = Batch::concat(&std::mem::take(&mut batches))?;
            let table = HashTable::new(
                self.keys_of(HELD, &rows).to_vec(),
                rows.rows,
                self.returns_alone[HELD].is_some(),
            )?;
            let held = Arc::new(Held {
                rows,
                table,
                readers: probes.len().into(),
                _budget: budget,
            });
            Ok(probes
                .into_iter()
                .map(|probe| produce(|sink| self.clone().probe(held.clone(), probe, sink)))
                .collect())
        })
    }

    async fn join_in_parts(
        self: Arc<Self>,
        inputs: [Batches; 2],
        splits: u32,
        sink: Sink,
    ) -> Result<()> {
        let hasher = Hasher::new();
        let file = self.execution.spill_file()?;
        let mut parts: Vec<_> = (0..1 << PARTITION_BITS)
            .map(|_| [Run::new(&file), Run::new(&file)])
            .collect();
        for (role, mut input) in inputs.into_iter().enumerate() {
            while let Some(batch) = input.try_next().await? {
                self.execution.pause().await?;
                let hashes = hasher.hash(self.keys_of(role, &batch), batch.rows)?;
                for (part, runs) in (0..).zip(&mut parts) {
                    runs[role].push(
                        batch.filter(BooleanBuffer::collect_bool(batch.rows, |row| {
                            hashes[row] >> (64 - PARTITION_BITS) == part
                        }))?,
                    )?;
                }
            }
        }
        for [held, probe] in parts {
            for output in self
                .clone()
                .join(held.read(), vec![probe.read()], splits)
                .await?
            {
                sink.send_all(output).await?;
            }
        }
        Ok(())
    }

    async fn probe(self: Arc<Self>, held: Arc<Held>, mut input: Batches, sink: Sink) -> Result<()> {
        let mut residual = self.residual.clone();
        while let Some(batch) = input.try_next().await? {
            self.match_batch(&held, &batch, &mut residual, &sink)
                .await?;
        }
        if let (1, Some(is_matched)) = (
            held.readers.fetch_sub(1, Ordering::AcqRel),
            self.returns_alone[HELD],
        ) {
            let rows = held.table.rows_with(is_matched);
            for start in (0..rows.len()).step_by(PAIRS_MAX) {
                sink.send(assemble(
                    &self.outputs,
                    [
                        Some((
                            &held.rows,
                            &rows.slice(start, PAIRS_MAX.min(rows.len() - start)),
                        )),
                        None,
                    ],
                )?)
                .await;
            }
        }
        Ok(())
    }

    async fn match_batch(
        &self,
        held: &Held,
        batch: &Batch,
        residual: &mut [Expr],
        sink: &Sink,
    ) -> Result<()> {
        let wanted = match (
            self.returns_pairs || !residual.is_empty(),
            self.returns_alone[PROBE],
        ) {
            (true, _) => Pairs::All,
            (false, Some(_)) => Pairs::OnePerProbeRow,
            (false, None) => Pairs::OnePerTableRow,
        };
        let mut search = held.table.search(self.keys_of(PROBE, batch), batch.rows)?;
        let mut matched = vec![false; batch.rows];
        let pairs_max = if residual.iter().any(Expr::is_row_wise) {
            1
        } else {
            PAIRS_MAX
        };
        while search.row < batch.rows {
            self.execution.pause().await?;
            let first = search.row;
            let (own, others) = search.next_pairs(wanted, pairs_max);
            let mut own = UInt32Array::from(own);
            let mut others = UInt32Array::from(others);
            if !residual.is_empty() {
                let passing = self
                    .execution
                    .select(
                        residual,
                        &assemble(
                            &self.checked,
                            [Some((&held.rows, &others)), Some((batch, &own))],
                        )?,
                    )
                    .await?;
                [own, others] = [own, others].map(|rows| {
                    UInt32Array::from_iter_values(
                        passing.set_indices().map(|pair| rows.value(pair)),
                    )
                });
            }
            held.table.mark(others.values());
            if let Some(is_matched) = self.returns_alone[PROBE] {
                own.values()
                    .iter()
                    .for_each(|row| matched[*row as usize] = true);
                if !self.returns_pairs && matched.get(search.row) == Some(&true) {
                    search.skip_row();
                }
                let alone = (first..search.row)
                    .filter(|row| matched[*row] == is_matched)
                    .map(|row| (row as u32, None));
                let pairs = own
                    .values()
                    .iter()
                    .copied()
                    .zip(others.iter())
                    .filter(|_| self.returns_pairs);
                let mut rows: Vec<_> = pairs.chain(alone).collect();
                rows.sort_by_key(|(row, _)| *row);
                own = UInt32Array::from_iter_values(rows.iter().map(|(row, _)| *row));
                others = rows.iter().map(|(_, other)| *other).collect();
            }
            if self.returns_pairs || self.returns_alone[PROBE].is_some() {
                sink.send(assemble(
                    &self.outputs,
                    [Some((&held.rows, &others)), Some((batch, &own))],
                )?)
                .await;
            }
        }
        Ok(())
    }
}

impl Frame {
    pub(super) fn join(
        &self,
        join: &Join,
        inputs: &[Tree],
        outputs: &[Column],
    ) -> Result<Vec<Batches>> {
        let left = if matches!(join.method, JoinMethod::BuildLeft | JoinMethod::Lookup) {
            HELD
        } else {
            PROBE
        };
        // The position of the input that has a role.
        let side = |role: usize| usize::from(role != left);
        let role_of = |(id, _): &Column| {
            if join.right_columns.contains_key(id) {
                1 - left
            } else {
                left
            }
        };
        let read = columns_of(references(outputs).iter().chain(&join.residual));
        let columns = [HELD, PROBE].map(|role| {
            Vec::from_iter(
                read.iter()
                    .copied()
                    .filter(|column| role_of(column) == role),
            )
        });
        let exprs = [HELD, PROBE]
            .map(|role| [&references(&columns[role])[..], &join.keys[side(role)]].concat());
        let source = |column: &Column| {
            (
                role_of(column),
                columns[role_of(column)].partition_point(|(id, _)| *id < column.0),
                column.1,
            )
        };
        let alone = match join.kind {
            JoinKind::Inner => [None, None],
            JoinKind::Left | JoinKind::Anti => [Some(false), None],
            JoinKind::Semi => [Some(true), None],
            JoinKind::Full => [Some(false), Some(false)],
        };
        let checked = columns_of(&join.residual);
        let spec = Arc::new(Spec {
            execution: self.execution.clone(),
            keys: [HELD, PROBE]
                .map(|role| join.keys[side(role)].iter().map(|key| key.ty).collect()),
            returns_pairs: !matches!(join.kind, JoinKind::Semi | JoinKind::Anti),
            returns_alone: [HELD, PROBE].map(|role| alone[side(role)]),
            residual: positional(&join.residual, &checked),
            checked: checked.iter().map(source).collect(),
            outputs: outputs.iter().map(source).collect(),
            columns: columns.clone(),
        });
        if matches!(join.method, JoinMethod::Lookup | JoinMethod::LookupInOrder) {
            let frame = self.clone();
            let outer = self.stream(&inputs[0], &exprs[left])?;
            let inner = (inputs[1].clone(), exprs[1 - left].clone());
            return Ok(parallel::share(
                produce(|sink| frame.look_up(spec, left, outer, inner, sink)),
                self.streams,
            ));
        }
        let scan_counts = [HELD, PROBE]
            .map(|role| ScanCounts::of_join(&self.execution.context, join, inputs, side(role)));
        let input = |role: usize, rows| {
            spec.keyed(
                role,
                count(
                    count(rows, &scan_counts[role], Count::Read),
                    &scan_counts[1 - role],
                    Count::Sought,
                ),
            )
        };
        let held = input(HELD, self.stream(&inputs[side(HELD)], &exprs[HELD])?);
        let probes = self
            .values(&inputs[side(PROBE)], &exprs[PROBE])?
            .into_iter()
            .map(|probe| input(PROBE, probe))
            .collect();
        let splits = if join.method == JoinMethod::BuildRightInOrder {
            0
        } else {
            SPLITS_MAX
        };
        let results = parallel::deferred(self.streams, spec.join(held, probes, splits)).into_iter();
        Ok(results
            .map(|rows| {
                scan_counts.iter().fold(rows, |rows, scan_counts| {
                    count(rows, scan_counts, Count::Returned)
                })
            })
            .collect())
    }

    /// Joins each piece of the left input, which has the role `left`, with the right rows for its
    /// keys.
    async fn look_up(
        self,
        spec: Arc<Spec>,
        left: usize,
        mut outer: Batches,
        (right, exprs): (Tree, Vec<Expr>),
        sink: Sink,
    ) -> Result<()> {
        let mut max_rows = FIRST_LOOKUP_ROWS;
        while let Some(mut rest) = outer.try_next().await? {
            while rest.rows > 0 {
                // A remainder of a few rows is not worth another round trip.
                let rows = if rest.rows < 2 * max_rows {
                    rest.rows
                } else {
                    max_rows
                };
                let piece = rest.slice(0, rows);
                rest = rest.slice(rows, rest.rows - rows);
                max_rows = batch::MAX_ROWS.min(4 * max_rows);
                let keys = Batch {
                    arrays: spec.keys_of(left, &piece).to_vec(),
                    rows,
                }
                .to_rows(&spec.keys[left])?;
                let keys: BTreeSet<_> = keys
                    .into_iter()
                    .filter(|key| !key.iter().any(Datum::is_null))
                    .collect();
                let found = Self {
                    keys: Some(keys.into_iter().collect()),
                    ..self.clone()
                }
                .stream(&right, &exprs)?;
                let own = spec.keyed(left, stream::iter([Ok(piece)]).boxed());
                let found = spec.keyed(1 - left, found);
                let (held, probe) = if left == HELD {
                    (own, found)
                } else {
                    (found, own)
                };
                for output in spec.clone().join(held, vec![probe], 0).await? {
                    sink.send_all(output).await?;
                }
            }
        }
        Ok(())
    }
}
