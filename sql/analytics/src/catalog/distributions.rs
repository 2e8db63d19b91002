//! `pg_stats`: what the optimizer's samples show about the columns that the user may read.

use sql_executor::{Context, Row};
use sql_planner::metadata::{Privilege, Table, TableKind};
use sql_types::{Datum, Result};

use super::search::Selection;
use super::{Declaration, Source, optional_array};

pub(super) const TABLES: &[Declaration] = &[Declaration {
    oid: 12_090,
    name: "pg_stats",
    columns: "schemaname name, tablename name, attname name, inherited bool=f, null_frac float4, \
        avg_width int4, n_distinct float4,
              most_common_vals _text, most_common_freqs _float4, histogram_bounds _text, \
        correlation float4=null,
              most_common_elems _text=null, most_common_elem_freqs _float4=null, \
        elem_count_histogram _float4=null",
    source: Source::Engine(|selection| Box::pin(rows(selection))),
}];

fn is_visible(context: &Context, table: &Table) -> bool {
    let may_read = context.has_privilege(context.user(), table, Privilege::Select)
        && !context.is_restricted(context.user(), table);
    may_read
        && matches!(
            table.kind,
            TableKind::Table | TableKind::MaterializedView(_)
        )
}

async fn rows(selection: &Selection<'_>) -> Result<Vec<Row>> {
    let context = selection.context;
    let mut rows = Vec::new();
    let mut budget = context.memory().budget();
    for table in Vec::from_iter(
        selection
            .tables()
            .filter(|table| is_visible(context, table))
            .filter_map(|table| context.catalog().table(table.oid)),
    ) {
        let statistics = context.table_statistics(table).await?;
        for (position, column) in table.visible_columns() {
            let Some(summary) = statistics.column(position) else {
                continue;
            };
            let text = |value: &Datum| value.to_text(column.ty.base(), context);
            let real = |number: f64| f64::from(number as f32);
            // As in PostgreSQL, a count that probably grows with the table is given as a negative
            // fraction of its rows.
            let share = summary.distinct / statistics.rows;
            let row = row![
                &*table.schema,
                &*table.name,
                &*column.name,
                real(summary.nulls),
                summary.width.round() as i64,
                real(if share > 0.1 {
                    -share.min(1.0)
                } else {
                    summary.distinct.round()
                }),
                optional_array(summary.common.iter().map(|(value, _)| text(value))),
                optional_array(summary.common.iter().map(|(_, fraction)| real(*fraction))),
                optional_array(summary.histogram.iter().map(text)),
            ];
            budget.charge_row(&row)?;
            rows.push(row);
        }
    }
    Ok(rows)
}
