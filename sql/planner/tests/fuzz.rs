//! Seeded mutations of valid statements must be bound or rejected with a SQL error, never with a panic or an internal error.

use std::sync::Arc;

use rand::prelude::*;
use sql_planner::schema::{Column, Table};
use sql_planner::{BoundStatement, Catalog, bind, parse_tokens, split};
use sql_types::{Result, Type};

const CORPUS: &str = include_str!("../../../ci/sql/queries/compared.sql");

/// Has a table of every name.
struct AnyTable;

impl Catalog for AnyTable {
    fn relation(&self, _: Option<&str>, name: &str) -> Option<Arc<Table>> {
        let integers = ["id", "i", "j", "n", "x"].map(|name| Column::new(name, Type::Int4));
        let columns = integers.into_iter().chain(["t", "v", "y"].map(|name| Column::new(name, Type::Text))).collect();
        Some(Arc::new(Table { name: name.into(), columns, ..Table::default() }))
    }

    fn relation_in_view(&self, _: &Table, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        self.relation(schema, name)
    }
}

fn check(sql: &str) -> Result<()> {
    for tokens in split(sql)? {
        if let BoundStatement::Query(query) = bind(&parse_tokens(tokens)?, &AnyTable, &[])?.statement {
            let available = query.plan.columns();
            assert!(query.plan.outer_columns().is_empty(), "undefined column in {sql}");
            assert!(query.columns.iter().all(|column| available.get(&column.id) == Some(&column.ty)), "wrong result type in {sql}");
        }
    }
    Ok(())
}

#[test]
fn mutated_statements() {
    let spaced = CORPUS.replace('(', " ( ").replace(')', " ) ").replace(',', " , ");
    let lines: Vec<Vec<_>> = spaced.lines().filter(|line| !line.starts_with("--")).map(|line| line.split_whitespace().collect()).collect();
    let (words, mut rng, mut accepted) = (lines.concat(), StdRng::seed_from_u64(1), 0);
    for line in lines.iter().cycle().take(15_000) {
        let (mut line, source) = (line.clone(), rng.random_range(0..words.len() - 3));
        let start = rng.random_range(0..line.len());
        let end = line.len().min(start + rng.random_range(0..3));
        line.splice(start..end, words[source..source + rng.random_range(0..3)].iter().copied());
        let sql = line.join(" ");
        match std::panic::catch_unwind(|| check(&sql)).unwrap_or_else(|_| panic!("panicked on {sql}")) {
            Ok(()) => accepted += 1,
            Err(error) => assert_ne!(error.code, "XX000", "{sql}: {error}"),
        }
    }
    assert!(accepted > 1000, "only {accepted} statements were valid");
}
