//! Row filters. PostgreSQL evaluates one on the values of each row, without reading the table.
//!
//! A filter in the publication would make PostgreSQL refuse the application's updates, unless all
//! its columns were in the replica identity.

use super::catalog::Table;
use crate::error::{Error, Result};
use crate::postgres::connection::Connection;
use crate::postgres::pgoutput::Datum;
use postgres_protocol::escape::escape_identifier;

pub(super) struct Filter {
    /// Has one parameter for each of `columns`.
    statement: String,
    /// Indexes into the table's columns.
    columns: Vec<usize>,
}

/// The values of a filter's columns.
pub(super) type Arguments = Vec<Option<String>>;

pub(super) enum Verdict {
    Match,
    Mismatch,
    /// The condition fails for these values, as with a division by zero.
    Error(String),
}

/// Whether `condition` contains the column's name as a word. Needless columns do no harm.
pub(super) fn may_use(condition: &str, column: &str) -> bool {
    let condition = condition.to_ascii_lowercase();
    let name = column.to_ascii_lowercase().replace('"', "\"\"");
    let is_in_word = |character: char| character.is_alphanumeric() || character == '_';
    condition.match_indices(&name).any(|(start, _)| {
        !condition[..start].ends_with(is_in_word)
            && !condition[start + name.len()..].starts_with(is_in_word)
    })
}

impl Filter {
    pub(super) fn compile(
        connection: &mut Connection,
        table: &Table,
        condition: &str,
    ) -> Result<Filter> {
        let is_used = |index: &usize| may_use(condition, &table.columns[*index].name);
        let columns: Vec<_> = (0..table.columns.len()).filter(is_used).collect();
        let mut values = Vec::new();
        for (number, index) in (1..).zip(&columns) {
            let column = &table.columns[*index];
            let mut value = format!("${number}::text::{}", column.type_name);
            if !column.collation.is_empty() {
                value += &format!(" COLLATE {}", column.collation);
            }
            values.push(format!("{value} AS {}", escape_identifier(&column.name)));
        }
        // The line break ends a comment in the condition.
        let statement = format!(
            "SELECT (({condition}\n) IS TRUE)::text FROM (SELECT {}) AS mirrored_row",
            values.join(", ")
        );
        connection
            .check_syntax(&statement)
            .map_err(|error| error.about(format!("the filter of {}", table.name)))?;
        Ok(Filter { statement, columns })
    }

    /// `None` if the change omits one of them.
    pub(super) fn arguments(&self, row: &[Datum<'_>]) -> Option<Arguments> {
        let argument = |index: &usize| match row[*index] {
            Datum::Unchanged => None,
            datum => Some(datum.text().map(str::to_owned)),
        };
        self.columns.iter().map(argument).collect()
    }

    /// Returns a verdict for each row. The statements are pipelined.
    pub(super) fn evaluate(
        &self,
        connection: &mut Connection,
        rows: &[&Arguments],
    ) -> Result<Vec<Verdict>> {
        let runs: Vec<Vec<_>> = rows
            .iter()
            .map(|row| {
                row.iter()
                    .map(|value| value.as_deref().map(str::as_bytes))
                    .collect()
            })
            .collect();
        let mut verdicts = Vec::new();
        while verdicts.len() < runs.len() {
            let outcome =
                connection.run_binary(&self.statement, &runs[verdicts.len()..], |result| {
                    let is_match = result == [Some(&b"true"[..])];
                    verdicts.push(if is_match {
                        Verdict::Match
                    } else {
                        Verdict::Mismatch
                    });
                    Ok(())
                });
            match outcome {
                // PostgreSQL has skipped the rows after this one.
                Err(Error::InvalidValue(cause)) => verdicts.push(Verdict::Error(cause)),
                outcome => outcome?,
            }
        }
        Ok(verdicts)
    }
}
