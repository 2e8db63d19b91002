//! `INSERT`, `ON CONFLICT` and `COPY FROM`.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::schema::{Privilege, Table};
use sql_planner::{ConflictTarget, ConflictUpdate, Expr, InsertSource};
use sql_storage::{Isolation, LockMode, View};
use sql_types::{Datum, Result};

use super::writer::{Change, Version};
use super::{Returning, Writer, assign, concurrent_update, default_values};
use crate::context::restart;
use crate::ddl::column_positions;
use crate::plan::QueryPlan;
use crate::rules::{Rules, uses_sequence};
use crate::scan::BATCH_ROWS;
use crate::short::are_short;
use crate::syntax::{Name, ObjectKind};
use crate::{Catalog, Context, Field, Row, layout};

pub(crate) struct Insert {
    rules: Arc<Rules>,
    columns: Vec<usize>,
    source: Source,
    upsert: Option<Upsert>,
    returning: Vec<Expr>,
    /// One if an expression could observe that sequence values were taken for later rows.
    batch_rows: usize,
}

enum Source {
    Values(Vec<Vec<Option<Expr>>>),
    Query(QueryPlan),
}

/// An `ON CONFLICT` clause.
struct Upsert {
    /// Positions of the indexes whose conflicts are handled.
    arbiters: Vec<usize>,
    update: Option<ConflictUpdate>,
}

impl Insert {
    pub(crate) fn new(catalog: &Catalog, insert: sql_planner::Insert) -> Result<Self> {
        let sql_planner::Insert { table, mut columns, source, on_conflict, returning } = insert;
        let rules = catalog.rules(table.oid)?;
        let listed = if let InsertSource::Values(rows) = &source { &rows[..] } else { &[] };
        let observes_sequences = listed.iter().flatten().flatten().chain(&returning).any(uses_sequence);
        let source = match source {
            // PostgreSQL evaluates the values and defaults of a single row together, in column order.
            InsertSource::Values(rows) if observes_sequences && rows.len() == 1 => {
                let given = std::mem::replace(&mut columns, (0..table.columns.len()).collect());
                let value = |column| rows[0][given.iter().position(|position| position == column)?].clone();
                Source::Values(vec![columns.iter().map(value).collect()])
            }
            InsertSource::Values(rows) => Source::Values(rows),
            InsertSource::Query(query) => Source::Query(QueryPlan::new(catalog, &query)?),
        };
        let upsert = on_conflict.map(|clause| arbiters(&rules, &clause.target).map(|arbiters| Upsert { arbiters, update: clause.update }));
        Ok(Self {
            upsert: upsert.transpose()?,
            rules,
            columns,
            source,
            returning,
            batch_rows: if observes_sequences { 1 } else { BATCH_ROWS },
        })
    }

    pub(crate) fn is_short(&self) -> bool {
        let Source::Values(rows) = &self.source else { return false };
        let update = self.upsert.iter().flat_map(|upsert| &upsert.update);
        let update = update.flat_map(|update| update.assignments.iter().flat_map(|assignment| &assignment.value).chain(&update.filter));
        rows.len() <= 16 && are_short(rows.iter().flatten().flatten().chain(update).chain(&self.returning).chain(self.rules.expressions()))
    }

    /// The operators for `EXPLAIN`, and the query below them.
    pub(crate) fn describe(&self) -> (Vec<String>, Option<&QueryPlan>) {
        (vec![format!("Insert on {}", self.rules.table.name)], if let Source::Query(query) = &self.source { Some(query) } else { None })
    }

    /// Returns the number of affected rows and the result of `RETURNING`.
    pub(crate) async fn run(&self, context: &Context) -> Result<(u64, Vec<Row>)> {
        let (mut writer, mut returning) = (Writer::new(context, self.rules.clone()), Returning::new(context, &self.returning));
        let mut written = HashSet::new();
        match &self.source {
            Source::Values(list) => {
                for batch in list.chunks(self.batch_rows) {
                    self.write(&mut writer, self.evaluate(context, batch).await?, &mut written, &mut returning).await?;
                }
            }
            Source::Query(query) => {
                let mut source = Box::pin(query.run(context)).await?;
                while let Some(mut rows) = source.next_batch().await? {
                    for batch in rows.chunks_mut(self.batch_rows) {
                        let batch = batch.iter_mut().map(std::mem::take).collect();
                        self.write(&mut writer, batch, &mut written, &mut returning).await?;
                    }
                }
            }
        }
        writer.finish().await?;
        Ok((returning.count, returning.rows))
    }

    async fn write(&self, writer: &mut Writer, rows: Vec<Row>, written: &mut HashSet<Bytes>, returning: &mut Returning<'_>) -> Result<()> {
        let changes = insertions(writer, &self.columns, rows).await?;
        if let Some(upsert) = &self.upsert {
            return Box::pin(upsert.apply(writer, changes, written, returning)).await;
        }
        writer.write_batch(&changes).await?;
        for change in changes {
            if let Some(new) = change.new {
                returning.add(&writer.context, &new.row).await?;
            }
        }
        Ok(())
    }

    async fn evaluate(&self, context: &Context, list: &[Vec<Option<Expr>>]) -> Result<Vec<Row>> {
        let (mut rows, mut budget) = (Vec::with_capacity(list.len()), context.budget());
        for exprs in list {
            let mut row = Vec::with_capacity(exprs.len());
            for (expr, position) in exprs.iter().zip(&self.columns) {
                match expr {
                    Some(expr) => row.push(context.value(expr, &[]).await?),
                    None => row.extend(default_values(context, &self.rules, *position, 1).await?),
                }
            }
            budget.charge(&row)?;
            rows.push(row);
        }
        Ok(rows)
    }
}

impl Upsert {
    /// `written` holds the keys of the rows that the statement has inserted or updated.
    async fn apply(
        &self,
        writer: &mut Writer,
        mut changes: Vec<Change>,
        written: &mut HashSet<Bytes>,
        returning: &mut Returning<'_>,
    ) -> Result<()> {
        let (context, rules) = (writer.context.clone(), writer.rules.clone());
        if self.update.is_none() && context.compound.get().is_none() {
            // DO NOTHING waits for the removal of an existing key, but does not lock it.
            let keys = self.keys(&changes);
            let values = context.transaction().get(&keys, View::Latest).await?;
            let keys: Vec<_> = keys.into_iter().zip(values).filter_map(|(key, value)| value.and(Some(key))).collect();
            let locked = context.transaction().lock_new_keys(&keys, LockMode::KeyShare).await?;
            if context.transaction().isolation() != Isolation::ReadCommitted && locked.iter().any(|key| key.changed && key.value.is_some())
            {
                return Err(concurrent_update());
            }
            let existing: HashSet<_> = keys.into_iter().zip(locked).filter_map(|(key, locked)| locked.value.and(Some(key))).collect();
            changes.retain(|change| !self.keys(std::slice::from_ref(change)).iter().any(|key| existing.contains(key)));
        }
        writer.claimed.clear();
        let mut secondary = self.keys(&changes);
        secondary.retain(|key| !key.starts_with(&rules.table.storage.to_be_bytes()));
        if self.update.is_some() && !secondary.is_empty() {
            // Rows are locked before their index entries, as UPDATE and DELETE do.
            let entries = context.transaction().get(&secondary, View::Latest).await?;
            writer.claim(entries.iter().flatten().map(|entry| layout::referenced_key(&rules.table, entry)).collect()).await?;
        }
        if self.update.is_some() {
            writer.claim(self.keys(&changes)).await?
        } else {
            writer.claim_new(self.keys(&changes)).await?
        }
        for mut change in changes {
            if let Some(proposed) = &mut change.new
                && let Some(key) = self.conflicting_row(writer, proposed)?
            {
                let Some(update) = &self.update else { continue };
                let is_repeated = written.contains(&key) || context.has_written(&key);
                ensure!(!is_repeated, CARDINALITY_VIOLATION, "ON CONFLICT DO UPDATE command cannot affect row a second time");
                writer.claim(vec![key.clone()]).await?;
                let mut old = layout::decode_row(&rules.table, &key, visible_value(writer, &key)?.ok_or_else(restart)?, |_| true)?;
                old.append(&mut proposed.row);
                if !context.passes(update.filter.as_ref(), &old).await? {
                    continue;
                }
                let new = assign(&context, &rules, &update.assignments, &old).await?;
                change = writer.replacement(old, Some(new))?;
            }
            writer.write(std::slice::from_ref(&change)).await?;
            if let Some(new) = change.new {
                returning.add(&context, &new.row).await?;
                written.insert(new.key);
            }
        }
        Ok(())
    }

    fn keys(&self, changes: &[Change]) -> Vec<Bytes> {
        let entries =
            changes.iter().flat_map(|change| &change.new).flat_map(|new| self.arbiters.iter().flat_map(|index| &new.entries[*index]));
        entries.filter(|entry| entry.unique).map(|entry| entry.key.clone()).collect()
    }

    /// The key of the existing row with which `proposed` conflicts.
    fn conflicting_row(&self, writer: &Writer, proposed: &Version) -> Result<Option<Bytes>> {
        let table = &writer.rules.table;
        for &index in &self.arbiters {
            if let Some(entry) = &proposed.entries[index]
                && let Some(value) = visible_value(writer, &entry.key)?
            {
                return Ok(Some(if table.indexes[index].primary { entry.key.clone() } else { layout::referenced_key(table, value) }));
            }
        }
        Ok(None)
    }
}

/// The value of a claimed key. Only READ COMMITTED may act on a version that is newer than the snapshot.
fn visible_value<'a>(writer: &'a Writer, key: &Bytes) -> Result<Option<&'a Bytes>> {
    let Some(claimed) = writer.claimed.get(key).filter(|claimed| claimed.value.is_some()) else { return Ok(None) };
    let is_visible = !claimed.changed || writer.context.transaction().isolation() == Isolation::ReadCommitted;
    if is_visible { Ok(claimed.value.as_ref()) } else { Err(concurrent_update()) }
}

fn arbiters(rules: &Rules, target: &ConflictTarget) -> Result<Vec<usize>> {
    let table = &rules.table;
    let unique = (0..table.indexes.len()).filter(|position| table.indexes[*position].unique);
    let found: Vec<_> = match target {
        ConflictTarget::Any => return Ok(unique.collect()),
        ConflictTarget::Keys(keys, predicate) => {
            let conjuncts = predicate.as_ref().map(Expr::conjuncts).unwrap_or_default();
            let has_keys = |own: &[Expr]| own.iter().all(|key| keys.contains(key)) && keys.iter().all(|key| own.contains(key));
            unique.filter(|position| has_keys(&rules.indexes[*position].keys) && rules.indexes[*position].covers(&conjuncts)).collect()
        }
        ConflictTarget::Constraint(name) => {
            let index = crate::ddl::find_constraint(table, name)?.index();
            ensure!(index.is_some(), WRONG_OBJECT_TYPE, "constraint in ON CONFLICT clause has no associated index");
            unique.filter(|position| Some(table.indexes[*position].oid) == index).collect()
        }
    };
    ensure!(
        !found.is_empty(),
        INVALID_COLUMN_REFERENCE,
        "there is no unique or exclusion constraint matching the ON CONFLICT specification"
    );
    Ok(found)
}

/// Places the values of `columns` in table rows, gives the other columns their defaults, and validates the result.
async fn insertions(writer: &Writer, columns: &[usize], mut rows: Vec<Row>) -> Result<Vec<Change>> {
    let width = writer.rules.table.columns.len();
    for row in &mut rows {
        for (value, position) in std::mem::replace(row, vec![Datum::Null; width + 1]).into_iter().zip(columns) {
            row[*position] = value;
        }
    }
    for rows in rows.chunks_mut(if writer.rules.defaults_interact { 1 } else { usize::MAX }) {
        for position in 0..width {
            if writer.rules.defaults[position].is_some() && !columns.contains(&position) {
                let values = default_values(&writer.context, &writer.rules, position, rows.len()).await?;
                rows.iter_mut().zip(values).for_each(|(row, value)| row[position] = value);
            }
        }
    }
    writer.insertions(rows, |_| true).await
}

/// The positions of the columns that `COPY` names. Without a list, they are all that are not generated.
pub(crate) fn copied_columns(table: &Table, names: &[String]) -> Result<Vec<usize>> {
    if names.is_empty() {
        return Ok(table.visible_columns().filter(|(_, column)| column.generated.is_none()).map(|(position, _)| position).collect());
    }
    let positions = column_positions(table, names)?;
    if let Some(column) = positions.iter().map(|position| &table.columns[*position]).find(|column| column.generated.is_some()) {
        bail!(INVALID_COLUMN_REFERENCE, "column \"{}\" is a generated column", column.name);
    }
    Ok(positions)
}

/// A `COPY FROM` in progress.
pub struct CopyIn {
    writer: Box<Writer>,
    columns: Arc<[Field]>,
    positions: Vec<usize>,
    count: u64,
}

impl CopyIn {
    pub(crate) fn new(context: &Context, name: &Name, columns: &[String]) -> Result<Self> {
        let table = context.require_relation(name)?;
        let kind = ObjectKind::of(&table);
        ensure!(kind == ObjectKind::Table, WRONG_OBJECT_TYPE, "cannot copy to {kind} \"{name}\"");
        context.require_privilege(&table, &[Privilege::Insert])?;
        context.require_writable("COPY FROM")?;
        let positions = copied_columns(&table, columns)?;
        let fields = positions.iter().map(|&position| {
            let column = &table.columns[position];
            Field { typmod: column.typmod, ..Field::new(position, &column.name, column.ty) }
        });
        // The statement cannot be replanned once data arrives, so it takes all of its table locks now.
        let rules = context.catalog().rules(table.oid)?;
        context.guard(table.oid);
        table.foreign_keys().for_each(|(_, key)| context.guard(key.table));
        Ok(Self { columns: fields.collect(), writer: Box::new(Writer::new(context, rules)), positions, count: 0 })
    }

    /// The columns that each row supplies.
    pub fn columns(&self) -> &Arc<[Field]> {
        &self.columns
    }

    /// The name of the target table.
    pub fn table(&self) -> &str {
        &self.writer.rules.table.name
    }

    pub(crate) async fn write(&mut self, mut rows: Vec<Row>) -> Result<()> {
        for (value, column) in rows.iter_mut().flat_map(|row| row.iter_mut().zip(self.columns.iter())) {
            *value = std::mem::take(value).apply_typmod(column.ty, column.typmod, false)?;
        }
        self.count += rows.len() as u64;
        let changes = insertions(&self.writer, &self.positions, rows).await?;
        self.writer.write_batch(&changes).await
    }

    pub(crate) async fn finish(self) -> Result<u64> {
        self.writer.finish().await.map(|()| self.count)
    }
}
