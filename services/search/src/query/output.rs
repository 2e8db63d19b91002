//! Runs the steps that remain after the merge, and shapes the result for the reply.

use super::partial::{check_size, push_sort_key};
use super::plan::{Collector, Input, Step};
use super::row::{Budget, Cell, Row};
use super::summary::Origin;
use crate::args::at_most;
use crate::index::documents::items;
use crate::limits::ROWS_MAX;
use crate::{Partial, Plan, Verb};
use store::{Result, Value};

/// A complete result.
#[derive(Debug, PartialEq)]
pub struct Output {
    /// The number of documents or groups before any limit.
    pub total: u64,
    /// The requested page.
    pub hits: Vec<Hit>,
}

/// A returned document or group.
#[derive(Debug, PartialEq)]
pub struct Hit {
    /// Empty for a group.
    pub key: Vec<u8>,
    /// Names and values. Only an aggregation has missing values.
    pub fields: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// An [`Output`] with scores and lists.
#[derive(Debug)]
pub struct Page {
    pub total: u64,
    pub records: Vec<Record>,
}

/// A [`Hit`] with a score and lists.
#[derive(Debug)]
pub struct Record {
    pub key: Vec<u8>,
    /// Present with `WITHSCORES`.
    pub score: Option<f64>,
    /// What `WITHPAYLOADS` and `WITHSORTKEYS` add, with its name in RESP3.
    pub extras: Vec<(&'static str, Value)>,
    pub fields: Vec<(Vec<u8>, Value)>,
}

impl Partial {
    /// Runs the rest of the pipeline on the merged result.
    pub fn finish(self, plan: &Plan) -> Result<Output> {
        let (total, rows) = self.run_steps(plan)?;
        let hit = |mut row: Row| Hit {
            key: std::mem::take(&mut row.key),
            fields: fields(plan, row, |cell| cell.text().map(Vec::from)),
        };
        Ok(Output {
            total,
            hits: rows.into_iter().map(hit).collect(),
        })
    }

    /// Like [`Partial::finish`].
    pub fn into_page(self, plan: &Plan) -> Result<Page> {
        let (total, rows) = self.run_steps(plan)?;
        Page::of(plan, total, rows)
    }

    fn run_steps(self, plan: &Plan) -> Result<(u64, Vec<Row>)> {
        let mut total = self.total;
        let budget = &mut Budget::default();
        let rows = match &plan.collector {
            Collector::Groups(by) => by.reduce(self, budget)?,
            Collector::Top(..) => match &plan.hybrid {
                Some(hybrid) => hybrid.fuse(plan, self),
                None => self.rows.into_values().collect(),
            },
            Collector::Corpus => Vec::new(),
        };
        if plan.query.knn.is_some()
            || plan.hybrid.is_some()
            || matches!(plan.collector, Collector::Groups(_))
        {
            total = rows.len() as u64;
        }
        run_steps(plan, &plan.steps, (total, rows), budget)
    }
}

impl Page {
    pub(super) fn of(plan: &Plan, total: u64, rows: Vec<Row>) -> Result<Page> {
        // The items of a list take more memory once they are split.
        let lists = rows.iter().flat_map(|row| &row.cells).filter_map(|cell| {
            if let Cell::List(list) = cell {
                Some(list)
            } else {
                None
            }
        });
        check_size(
            lists
                .flat_map(|list| items(list))
                .map(|item| size_of::<Value>() + item.len())
                .sum(),
        )?;
        let value = |cell: Cell<Vec<u8>>| match cell {
            Cell::Bytes(bytes) => Value::Bytes(bytes),
            Cell::List(list) => items(&list).map(Vec::from).collect(),
            other => other.text().map(Vec::from).into(),
        };
        let record = |mut row: Row| Record {
            key: std::mem::take(&mut row.key),
            score: plan
                .score_column
                .and_then(|column| row.cells[column].number()),
            extras: extras(plan, &row),
            fields: fields(plan, row, value),
        };
        Ok(Page {
            total,
            records: rows.into_iter().map(record).collect(),
        })
    }
}

/// Runs steps on rows. `total` counts them, with those that a limit has removed.
pub(super) fn run_steps(
    plan: &Plan,
    steps: &[Step],
    (mut total, mut rows): (u64, Vec<Row>),
    budget: &mut Budget,
) -> Result<(u64, Vec<Row>)> {
    // The steps run without a pause, so together they get the budget of a few passes over the
    // largest result.
    let mut visited = 0;
    let mut added_bytes = 0;
    for step in steps {
        visited += if matches!(step, Step::Row(_)) {
            0
        } else {
            rows.len()
        };
        at_most(visited, 4 * ROWS_MAX, "rows in all steps of a pipeline")?;
        match step {
            Step::Limit { offset, count } => {
                rows = rows.into_iter().skip(*offset).take(*count).collect()
            }
            Step::Sort(order) => {
                let mut keyed = Vec::with_capacity(rows.len());
                for row in rows {
                    let mut key = Vec::new();
                    push_sort_key(
                        order,
                        |column| Ok(row.cells[column].map(|bytes| bytes)),
                        &mut key,
                    )?;
                    added_bytes += key.len();
                    check_size(added_bytes)?;
                    keyed.push((key, row));
                }
                keyed.sort_by(|a, b| a.0.cmp(&b.0));
                rows = keyed.into_iter().map(|(_, row)| row).collect();
            }
            Step::Group(by) => {
                let mut groups = Partial::default();
                for (position, row) in rows.iter().enumerate() {
                    by.accumulate(
                        &mut groups,
                        |column| Ok(row.cells[column].map(|bytes| bytes)),
                        Origin {
                            position,
                            key: &row.key,
                        },
                        budget,
                    )?;
                }
                rows = by.reduce(groups, budget)?;
                total = rows.len() as u64;
            }
            Step::Row(step) => {
                for mut row in std::mem::take(&mut rows) {
                    if step.run(&mut row, &mut added_bytes, budget)? {
                        rows.push(row);
                    } else {
                        total -= 1;
                    }
                }
            }
        }
    }
    check_size(rows.len() * plan.names.iter().flatten().map(String::len).sum::<usize>())?;
    Ok((total, rows))
}

fn extras(plan: &Plan, row: &Row) -> Vec<(&'static str, Value)> {
    let payload = plan
        .payload_column
        .map(|column| ("payload", row.cells[column].text().map(Vec::from).into()));
    let sort_key = |cell: &Cell<Vec<u8>>| {
        Some(
            [
                if matches!(cell, Cell::Bytes(_)) {
                    b"$"
                } else {
                    b"#"
                },
                &*cell.text()?,
            ]
            .concat(),
        )
    };
    let sort_key = plan.returns_sort_keys.then(|| {
        (
            "sortkey",
            plan.sort_column
                .and_then(|column| sort_key(&row.cells[column]))
                .into(),
        )
    });
    payload.into_iter().chain(sort_key).collect()
}

/// The returned columns of a row, then the rest of its content.
fn fields<T>(plan: &Plan, row: Row, convert: impl Fn(Cell<Vec<u8>>) -> T) -> Vec<(Vec<u8>, T)> {
    let is_aggregation = plan.verb == Verb::Aggregate && plan.hybrid.is_none();
    let is_grouped = plan.is_grouped() || matches!(plan.collector, Collector::Groups(_));
    // A document's missing field is left out, whereas a computed value may be null.
    let shows_missing = |column: usize| {
        is_aggregation && (is_grouped || matches!(plan.inputs[column], Input::Unset))
    };
    let columns = plan
        .names
        .iter()
        .zip(row.cells)
        .enumerate()
        .filter(|(column, (_, cell))| !matches!(cell, Cell::Missing) || shows_missing(*column));
    let columns = columns.filter_map(|(_, (name, cell))| Some((name.clone()?.into_bytes(), cell)));
    let is_shadowed = |field: &[u8]| {
        plan.names
            .iter()
            .flatten()
            .chain(&plan.schema.payload_field)
            .any(|name| name.as_bytes() == field)
    };
    let content = row
        .content
        .into_iter()
        .filter(|(name, _)| !is_shadowed(name))
        .map(|(name, value)| (name, Cell::Bytes(value)));
    columns
        .chain(content)
        .map(|(name, cell)| (name, convert(cell)))
        .collect()
}

impl Record {
    /// The estimated memory.
    pub fn bytes(&self) -> usize {
        fn bytes_of(value: &Value) -> usize {
            match value {
                Value::Bytes(bytes) => bytes.capacity(),
                Value::Array(items) => items
                    .iter()
                    .map(|item| size_of::<Value>() + bytes_of(item))
                    .sum(),
                _ => 0,
            }
        }
        let fields = self
            .fields
            .iter()
            .map(|(name, value)| name.len() + bytes_of(value));
        size_of::<Record>()
            + self.key.len()
            + self.fields.capacity() * size_of::<(Vec<u8>, Value)>()
            + fields.sum::<usize>()
    }
}
