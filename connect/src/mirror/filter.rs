//! Row filters. PostgreSQL evaluates one on the values of each row, without reading the table.
//!
//! A filter in the publication would make PostgreSQL refuse the application's updates, unless all
//! its columns were in the replica identity.

use super::catalog::Table;
use crate::error::{Error, Result};
use crate::postgres::connection::Connection;
use crate::postgres::pgoutput::Datum;
use postgres_protocol::escape::escape_identifier;

/// The functions that `$1` may name, other than PostgreSQL's own, and the version of each.
const FUNCTIONS: &str = "
    SELECT proname, (oid, xmin) FROM pg_proc
    WHERE oid >= 16384 AND strpos(lower($1), lower(proname)) > 0 ORDER BY oid";

/// In a date or a time, these stand for the time at which the statement is parsed.
const RELATIVE_TIMES: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

pub(super) struct Filter {
    /// In SQL syntax.
    condition: String,
    /// The SQL definitions of `columns`.
    column_definitions: Vec<String>,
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

/// Counts the [`RELATIVE_TIMES`] anywhere in `sql`, so that no form of quoting hides one.
fn relative_times(sql: &str) -> usize {
    let sql = sql.to_ascii_lowercase();
    let words = sql.split(|letter: char| !letter.is_alphabetic());
    words.filter(|word| RELATIVE_TIMES.contains(word)).count()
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
        let mut column_definitions = Vec::new();
        for (number, index) in (1..).zip(&columns) {
            let column = &table.columns[*index];
            let name = escape_identifier(&column.name);
            let mut type_name = column.type_name.clone();
            if !column.collation.is_empty() {
                type_name += &format!(" COLLATE {}", column.collation);
            }
            values.push(format!("${number}::text::{type_name} AS {name}"));
            column_definitions.push(format!("{name} {type_name}"));
        }
        // The line break ends a comment in the condition.
        let statement = format!(
            "SELECT (({condition}\n) IS TRUE)::text FROM (SELECT {}) AS mirrored_row",
            values.join(", ")
        );
        connection
            .check_syntax(&statement)
            .map_err(|error| error.about(format!("the filter of {}", table.name)))?;
        Ok(Filter {
            condition: condition.to_owned(),
            column_definitions,
            statement,
            columns,
        })
    }

    /// A text that changes if DDL may have changed the condition's meaning: by replacing a function
    /// that it calls, or the collation of a column.
    pub(super) fn dependencies(&self, connection: &mut Connection) -> Result<String> {
        let mut parts = self.column_definitions.clone();
        for [name, version] in connection.query(FUNCTIONS, &[&self.condition])? {
            parts.extend(may_use(&self.condition, &name).then_some(version));
        }
        Ok(parts.join(", "))
    }

    /// Fails if the verdict on a row could change while the row does not. PostgreSQL requires the
    /// same of a partial index, so this creates one on a temporary table, and rolls back.
    pub(super) fn check_immutable(&self, connection: &mut Connection) -> Result<()> {
        let Filter { condition, .. } = self;
        let columns = self.column_definitions.join(", ");
        let statements = format!(
            "BEGIN READ WRITE;
            CREATE TEMPORARY TABLE mirrored_row ({columns});
            CREATE INDEX ON pg_temp.mirrored_row ((1)) WHERE ({condition}\n);
            SELECT pg_get_expr(indpred, indrelid) FROM pg_index
            WHERE indrelid = 'pg_temp.mirrored_row'::regclass"
        );
        let outcome = connection.query_one(&statements, &[]);
        connection.execute("ROLLBACK")?;
        let cause = match outcome {
            // An index takes such a time for a constant, and no longer shows the word.
            Ok([parsed]) if relative_times(&parsed) < relative_times(condition) => {
                "it has a relative time, such as 'now'".to_owned()
            }
            Err(Error::Fatal(cause) | Error::InvalidValue(cause)) => cause,
            outcome => return outcome.map(drop),
        };
        Err(Error::Fatal(format!(
            "it must depend only on the row, or keys would outlast their match; the check, with a \
             partial index on a temporary table, failed: {cause}. To go ahead, pass \
             --allow-mutable-filter"
        )))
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
