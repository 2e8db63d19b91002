//! A program that uses only the released API, with a query engine of its own around ours. Each
//! plan, table and value is therefore converted to its released form and back.

use std::sync::Arc;

use async_trait::async_trait;
use sql_analytics::Analytics;
use sql_executor::{Context, Instance, Outcome, QueryEngine, RowStream, Session};
use sql_planner::schema::Table;
use sql_planner::{BoundStatement, Query};
use sql_storage::Storage;
use sql_types::{Datum, Result, Type, sqlstate};

use crate::engine::Engine;
use crate::runner::{LIMITS, login};
use crate::with_sessions;

struct Wrapper(Analytics);

#[async_trait]
impl QueryEngine for Wrapper {
    async fn query(&self, query: &Query, context: &Arc<Context>) -> Result<RowStream> {
        self.0.query(query, context).await
    }

    async fn explain(
        &self,
        query: &Query,
        context: &Arc<Context>,
        analyze: bool,
        verbose: bool,
    ) -> Result<Vec<String>> {
        self.0.explain(query, context, analyze, verbose).await
    }

    fn system_table(&self, schema: &str, name: &str) -> Option<Arc<Table>> {
        self.0.system_table(schema, name)
    }

    fn call(&self, name: &str, args: &[Datum], context: &Context) -> Result<Datum> {
        self.0.call(name, args, context)
    }
}

/// Two sessions, and a table whose rows are older than its column `n`.
async fn start(engine: Arc<dyn QueryEngine>) -> [Session; 2] {
    let storage = Storage::new(Engine::start().config()).unwrap();
    let first_login = login(&storage, 1).await;
    let second_login = login(&storage, 2).await;
    let instance = Instance::new(storage, engine, LIMITS);
    let mut first = Session::connect(&instance, first_login).await.unwrap();
    let second = Session::connect(&instance, second_login).await.unwrap();
    let setup = "CREATE EXTENSION citext;
        CREATE TABLE t (id int PRIMARY KEY, name citext, grid int[]);
        INSERT INTO t VALUES (1, 'Ann', '{{1},{2}}'), (2, 'ANN', '[0:0]={3}');
        ALTER TABLE t ADD n int DEFAULT 7";
    values(&mut first, setup).await.unwrap();
    [first, second]
}

/// The values of all results, row after row.
async fn values(session: &mut Session, sql: &str) -> Result<Vec<(Datum, Type)>> {
    let mut values = Vec::new();
    for statement in session.parse(sql)? {
        if let Outcome::Rows {
            columns, mut rows, ..
        } = session.run(&statement).await?
        {
            while let Some(batch) = rows.next_batch().await? {
                for row in batch {
                    values.extend(row.into_iter().zip(columns.iter().map(|column| column.ty)));
                }
            }
        }
    }
    session.sync().await?;
    Ok(values)
}

async fn text(session: &mut Session, sql: &str) -> String {
    let values = values(session, sql).await.unwrap();
    let context = session.environment();
    let texts = values
        .iter()
        .map(|(value, ty)| value.to_text(*ty, &*context));
    texts.collect::<Vec<_>>().join(" ")
}

#[test]
fn plans_and_values_survive_their_conversions() {
    with_sessions(async {
        let [mut session, _] = start(Arc::new(Wrapper(Analytics::new()))).await;
        let cases = [
            (
                "SELECT name, grid, n FROM t ORDER BY id",
                "Ann {{1},{2}} 7 ANN [0:0]={3} 7",
            ),
            ("SELECT count(*), sum(n) FROM t GROUP BY name", "2 14"),
            (
                "SELECT r FROM (SELECT 'a'::text AS a UNION SELECT 'b') AS r ORDER BY r",
                "(a) (b)",
            ),
            (
                "SELECT sum(id) OVER (ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING EXCLUDE CURRENT ROW)
                 FROM t ORDER BY id",
                "2 1",
            ),
            (
                "WITH new AS (INSERT INTO t VALUES (3) RETURNING id)
                 SELECT count(*) FROM new AS a, new AS b, t WHERE t.id < a.id",
                "2",
            ),
        ];
        for (sql, expected) in cases {
            assert_eq!(text(&mut session, sql).await, expected, "{sql}");
        }
    });
}

#[test]
fn a_weak_row_lock_stays_weak() {
    with_sessions(async {
        let [mut holder, mut other] = start(Arc::new(Wrapper(Analytics::new()))).await;
        let join = "BEGIN; SELECT a.id FROM t AS a, t AS b WHERE a.name = b.name AND a.id < b.id
            FOR NO KEY UPDATE OF a";
        assert_eq!(text(&mut holder, join).await, "1");
        let lock = |mode| format!("SELECT id FROM t WHERE id = 1 FOR {mode} NOWAIT");
        assert_eq!(text(&mut other, &lock("KEY SHARE")).await, "1");
        let error = values(&mut other, &lock("SHARE")).await.unwrap_err();
        assert_eq!(error.code, sqlstate::LOCK_NOT_AVAILABLE);
    });
}

#[test]
fn a_program_can_bind_and_evaluate() {
    with_sessions(async {
        let [mut session, _] = start(Arc::new(Analytics::new())).await;
        let sql = "SELECT (SELECT max(n) FROM t) + id FROM t WHERE id = 1";
        assert_eq!(text(&mut session, &format!("BEGIN; {sql}")).await, "8");

        let context = session.environment();
        let table = context.catalog().table_named("public", "t").unwrap();
        assert_eq!(table.columns[1].ty.name(), "citext");
        let tree = sql_planner::parse_query(sql).unwrap();
        let bound = sql_planner::bind_query(&tree, &*context).unwrap();
        let BoundStatement::Query(query) = bound.statement else {
            panic!("not a query");
        };
        let select = query.as_simple().unwrap();
        let row = [Datum::Int(2)];
        assert!(
            !select
                .filter
                .unwrap()
                .is_true(&row, &context.eval())
                .unwrap()
        );
        let value = select.output[0]
            .eval_io(&row, &context.eval(), &*context)
            .await;
        assert_eq!(value.unwrap(), Datum::Int(9));
    });
}

#[test]
fn a_type_that_a_program_has_seen_stays_valid() {
    with_sessions(async {
        let [mut session, _] = start(Arc::new(Analytics::new())).await;
        let sql = "CREATE TYPE seen AS ENUM ('a'); SELECT ARRAY['a'::seen]; DROP TYPE seen";
        let (value, ty) = values(&mut session, sql).await.unwrap().remove(0);
        drop(session);
        assert!(matches!(ty, Type::Array(element) if element.name() == "seen"));
        assert_eq!(value.to_text(ty, &sql_types::DefaultEnv), "{a}");
    });
}
