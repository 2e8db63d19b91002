//! A type's definition is freed once nothing uses it.
//!
//! Equal definitions are shared within the process, so each test uses names of its own.

use std::sync::{Arc, Weak};

use sql_analytics::Analytics;
use sql_executor::{Instance, InstanceConfig, Outcome, Session};
use sql_storage::Storage;
use sql_types::{Result, sqlstate};

use crate::engine::Engine;
use crate::runner::{CONFIG, login};
use crate::with_sessions;

/// A task of a finished query may end a little later, and holds the query's types until then.
const ATTEMPTS: usize = 1000;

type Definition = Weak<dyn Send + Sync>;

fn start(config: InstanceConfig) -> Arc<Instance> {
    let storage = Storage::new(Engine::start().config()).unwrap();
    Instance::new(storage, Arc::new(Analytics::new()), config)
}

async fn connect(instance: &Arc<Instance>, process_id: i32) -> Session {
    let login = login(instance.storage(), process_id).await;
    Session::connect(instance, login).await.unwrap()
}

/// Returns the definition of the last result's first column, if it has one.
async fn run(session: &mut Session, sql: &str) -> Result<Option<Definition>> {
    let mut definition = None;
    // The session caches the plan of a single statement, which would keep its types.
    for statement in session.parse(&format!("{sql}; RESET search_path"))? {
        if let Outcome::Rows {
            columns, mut rows, ..
        } = session.run(&statement).await?
        {
            while rows.next_batch().await?.is_some() {}
            definition = columns[0].ty.user_type().map(|ty| ty.downgrade());
        }
    }
    session.sync().await?;
    Ok(definition)
}

async fn definition_of(session: &mut Session, sql: &str) -> Definition {
    run(session, sql).await.unwrap().unwrap()
}

/// Runs a statement that moves the session to the newest catalog, and one after it.
async fn move_on(session: &mut Session) {
    run(session, "DO 'BEGIN END'").await.unwrap();
}

async fn is_freed(session: &mut Session, definition: &Definition) -> bool {
    for _ in 0..ATTEMPTS {
        move_on(session).await;
        if definition.strong_count() == 0 {
            return true;
        }
    }
    false
}

async fn is_kept(session: &mut Session, definition: &Definition) -> bool {
    move_on(session).await;
    move_on(session).await;
    definition.strong_count() > 0
}

fn record_query(column: &str) -> String {
    format!("SELECT t FROM json_to_record('{{}}') AS t({column} int)")
}

#[test]
fn a_finished_statement_keeps_nothing() {
    with_sessions(async {
        let mut session = connect(&start(CONFIG), 1).await;
        let record = definition_of(&mut session, &record_query("finished")).await;
        assert!(is_freed(&mut session, &record).await);

        run(&mut session, "BEGIN").await.unwrap();
        let record = definition_of(&mut session, &record_query("in_block")).await;
        assert!(is_freed(&mut session, &record).await);
    });
}

#[test]
fn prepared_statements_and_cursors_keep_their_types_until_they_are_closed() {
    with_sessions(async {
        let mut session = connect(&start(CONFIG), 1).await;
        let cases = [
            ("PREPARE p AS", "EXECUTE p", "DEALLOCATE p"),
            ("DECLARE h CURSOR WITH HOLD FOR", "FETCH h", "CLOSE h"),
            ("BEGIN; DECLARE c CURSOR FOR", "FETCH c", "CLOSE c"),
        ];
        for (open, read, close) in cases {
            let sql = format!("{open} {}; {read}", record_query("opened"));
            let record = definition_of(&mut session, &sql).await;
            assert!(is_kept(&mut session, &record).await, "{open}");
            run(&mut session, close).await.unwrap();
            assert!(is_freed(&mut session, &record).await, "{close}");
        }
    });
}

#[test]
fn a_held_cursor_does_not_keep_the_types_of_later_statements() {
    with_sessions(async {
        let mut session = connect(&start(CONFIG), 1).await;
        run(&mut session, "DECLARE h CURSOR WITH HOLD FOR SELECT 1")
            .await
            .unwrap();
        let record = definition_of(&mut session, &record_query("later")).await;
        assert!(is_freed(&mut session, &record).await);
    });
}

#[test]
fn a_catalog_keeps_only_the_present_types() {
    with_sessions(async {
        let mut session = connect(&start(CONFIG), 1).await;
        let create = "CREATE TYPE aging AS ENUM ('a'); CREATE TABLE aged (x aging)";
        run(&mut session, create).await.unwrap();
        let changes = ["ALTER TYPE aging ADD VALUE 'b'", "DROP TABLE aged"];
        for change in changes {
            let version = definition_of(&mut session, "SELECT x FROM aged").await;
            assert!(is_kept(&mut session, &version).await, "{change}");
            run(&mut session, change).await.unwrap();
            assert!(is_freed(&mut session, &version).await, "{change}");
        }

        let sql = "BEGIN; CREATE TYPE undoing AS ENUM ('a'); CREATE TABLE undone (x undoing);
            SELECT x FROM undone";
        let version = definition_of(&mut session, sql).await;
        assert!(is_kept(&mut session, &version).await);
        run(&mut session, "ROLLBACK").await.unwrap();
        assert!(is_freed(&mut session, &version).await);
    });
}

#[test]
fn an_ended_session_keeps_nothing() {
    with_sessions(async {
        let instance = start(CONFIG);
        let mut session = connect(&instance, 1).await;
        let sql = format!("PREPARE p AS {}; EXECUTE p", record_query("ended"));
        let record = definition_of(&mut session, &sql).await;
        session.disconnect().await;
        drop(session);
        assert!(is_freed(&mut connect(&instance, 2).await, &record).await);
    });
}

#[test]
fn a_statement_that_defines_types_without_end_fails_alone() {
    with_sessions(async {
        let config = InstanceConfig {
            statement_memory_bytes: 1 << 20,
            ..CONFIG
        };
        let mut session = connect(&start(config), 1).await;
        let endless = "DO $$ BEGIN FOR i IN 1..10000 LOOP EXECUTE format(
            'SELECT 1 FROM json_to_record(NULL) AS t(%s)',
            (SELECT string_agg(format('%I int', repeat(chr(127), 50) || i || '_' || n), ',')
             FROM generate_series(1, 50) AS n)
        ); END LOOP; END $$";
        let error = run(&mut session, endless).await.unwrap_err();
        assert_eq!(error.code, sqlstate::OUT_OF_MEMORY, "{error}");
        run(&mut session, "CREATE TABLE afterward (id int); SELECT 1")
            .await
            .unwrap();
    });
}

#[test]
fn a_statement_prepared_for_a_recreated_type_asks_to_be_prepared_again() {
    with_sessions(async {
        let mut session = connect(&start(CONFIG), 1).await;
        let create = "CREATE TYPE reborn AS ENUM ('a'); CREATE TABLE heir (x reborn)";
        let prepare = "PREPARE p AS INSERT INTO heir VALUES ($1)";
        for sql in [create, prepare, "DROP TABLE heir; DROP TYPE reborn", create] {
            run(&mut session, sql).await.unwrap();
        }
        let error = run(&mut session, "EXECUTE p('a')").await.unwrap_err();
        let hint = error.hint.as_deref().unwrap_or_default();
        assert!(hint.ends_with("Prepare the statement again."), "{error:?}");
        let again = format!("DEALLOCATE p; {prepare}; EXECUTE p('a')");
        run(&mut session, &again).await.unwrap();
    });
}
