//! Seeded mutations of valid statements must be bound or rejected with a SQL error, never with a
//! panic or an internal error. The stored form of each valid query must bind to the same result
//! types.

use std::sync::Arc;

use rand::prelude::*;
use sql_planner::binder::{bind, bind_view, define_view};
use sql_planner::metadata::{Column, Oid, Table, TableKind, View};
use sql_planner::{BoundStatement, Catalog};
use sql_syntax::ast::Node;
use sql_types::{DefaultEnv, Result, Type, TypeArena};

const CORPUS: &str = include_str!("../../../ci/sql/queries/compared.sql");

/// Has a table of every name.
struct AnyTable;

fn table(name: &str) -> Arc<Table> {
    let integers = ["id", "i", "j", "n", "x"].map(|name| Column::new(name, Type::Int4));
    let columns = integers
        .into_iter()
        .chain(["t", "v", "y"].map(|name| Column::new(name, Type::Text)))
        .collect();
    Arc::new(Table {
        oid: name.as_bytes()[0].into(),
        name: name.into(),
        columns,
        ..Table::default()
    })
}

impl Catalog for AnyTable {
    fn relation(&self, _: Option<&str>, name: &str) -> Option<Arc<Table>> {
        Some(table(name))
    }

    fn relation_in_view(&self, _: &Table, _: Option<&str>, _: &str) -> Option<Arc<Table>> {
        None
    }

    fn types(&self) -> &TypeArena {
        TypeArena::permanent()
    }

    fn relation_by_oid(&self, oid: Oid) -> Option<Arc<Table>> {
        Some(table(&format!("renamed{oid}")))
    }
}

fn check(sql: &str) -> Result<()> {
    for (_, statement) in sql_syntax::parse(sql)? {
        if let BoundStatement::Query(query) = bind(&statement, &AnyTable, &[])?.bound.statement {
            let available = query.plan.columns();
            assert!(
                query.plan.outer_columns().is_empty(),
                "undefined column in {sql}"
            );
            assert!(
                query
                    .columns
                    .iter()
                    .all(|column| available.get(&column.id) == Some(&column.ty)),
                "wrong result type in {sql}"
            );
            check_stored_form(&statement)?;
        }
    }
    Ok(())
}

fn check_stored_form(statement: &Node) -> Result<()> {
    let Node::SelectStmt(select) = statement else {
        return Ok(());
    };
    let (query, columns) = define_view(select, &AnyTable, &DefaultEnv)?;
    let types: Vec<_> = columns.iter().map(|column| column.ty).collect();
    let columns = types
        .iter()
        .enumerate()
        .map(|(position, ty)| Column::new(format!("c{position}"), *ty))
        .collect();
    let kind = TableKind::View(View {
        query: query.clone(),
        sources: Vec::new(),
        populated: true,
    });
    let bound = bind_view(
        &Arc::new(Table {
            columns,
            kind,
            ..Table::default()
        }),
        &AnyTable,
    )
    .unwrap_or_else(|error| panic!("{error}: {query}"));
    assert_eq!(
        bound
            .columns
            .iter()
            .map(|column| column.ty)
            .collect::<Vec<_>>(),
        types,
        "{query}"
    );
    Ok(())
}

#[test]
fn mutated_statements() {
    let spaced = CORPUS
        .replace('(', " ( ")
        .replace(')', " ) ")
        .replace(',', " , ");
    let lines: Vec<Vec<_>> = spaced
        .lines()
        .filter(|line| !line.starts_with("--"))
        .map(|line| line.split_whitespace().collect())
        .collect();
    let words = lines.concat();
    let mut rng = StdRng::seed_from_u64(1);
    let mut accepted = 0;
    for line in lines.iter().cycle().take(15_000) {
        let mut line = line.clone();
        let source = rng.random_range(0..words.len() - 3);
        let start = rng.random_range(0..line.len());
        let end = line.len().min(start + rng.random_range(0..3));
        line.splice(
            start..end,
            words[source..source + rng.random_range(0..3)]
                .iter()
                .copied(),
        );
        let sql = line.join(" ");
        match std::panic::catch_unwind(|| check(&sql))
            .unwrap_or_else(|_| panic!("panicked on {sql}"))
        {
            Ok(()) => accepted += 1,
            Err(error) => assert_ne!(error.code, "XX000", "{sql}: {error}"),
        }
    }
    assert!(accepted > 1000, "only {accepted} statements were valid");
}
