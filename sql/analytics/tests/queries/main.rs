//! Runs files of SQL statements with their expected plans and results, without any other process.
//!
//! Each file gets an empty database. `format` describes the files, `runner` passes their statements
//! to real sessions, and `engine` serves the real stores to those sessions. `type_lifetimes` uses
//! the same stores for what a file cannot show.

// Proving that a session's future is `Send` follows every call down to the socket.
#![recursion_limit = "256"]

mod engine;
mod format;
mod runner;
mod type_lifetimes;

use std::fs;
use std::path::Path;

use format::Record;
use runner::Runner;
use sql_executor::with_offloading;

/// Relative to the package, in which Cargo starts a test.
const FOLDER: &str = "tests/queries/files";
/// If this variable is set, each file is rewritten with its actual output.
const UPDATE: &str = "UPDATE_QUERIES";

/// Declares a test for each `NAME.test`.
macro_rules! files {
    ($($name:ident,)*) => {
        const FILES: &[&str] = &[$(stringify!($name)),*];

        $(
            #[test]
            fn $name() {
                check_file(stringify!($name));
            }
        )*
    };
}

files! {
    aggregates,
    citext,
    concurrency,
    constraints,
    ddl,
    dml,
    errors,
    expressions,
    joins,
    plan_distribution,
    plan_estimates,
    plan_grouping,
    plan_indexes,
    plan_joins,
    routines,
    row_locks,
    subqueries,
    transactions,
    two_stores,
    types,
    user_types,
    windows,
}

#[test]
fn every_file_has_a_test() {
    let mut found = Vec::new();
    for entry in fs::read_dir(FOLDER).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        found.extend(name.strip_suffix(".test").map(str::to_owned));
    }
    found.sort();
    assert_eq!(found, FILES);
}

fn check_file(name: &str) {
    let path = Path::new(FOLDER).join(format!("{name}.test"));
    let text = fs::read_to_string(&path).unwrap();
    let mut records = match format::parse(&text) {
        Ok(records) => records,
        Err(message) => panic!("{}:{message}", path.display()),
    };
    let outputs = run(&path, &records);

    if std::env::var_os(UPDATE).is_some() {
        for (record, output) in records.iter_mut().zip(outputs) {
            record.expected = output;
        }
        fs::write(&path, format::write(&records)).unwrap();
        return;
    }

    let mut differences = String::new();
    for (record, output) in records.iter().zip(outputs) {
        if output != record.expected {
            differences += &format!(
                "\n{}:{}\n{}\n---- expected\n{}\n---- actual\n{}\n",
                path.display(),
                record.line,
                record.head.join("\n"),
                record.expected.join("\n"),
                output.join("\n"),
            );
        }
    }
    assert!(
        differences.is_empty(),
        "{differences}\nIf the actual output is right, record it with {UPDATE}=1."
    );
}

/// Returns the output of each record.
fn run(path: &Path, records: &[Record]) -> Vec<Vec<String>> {
    let result = with_runtime(async {
        let mut runner = Runner::start();
        let mut outputs = Vec::new();
        for record in records {
            match runner.run(record).await {
                Ok(output) => outputs.push(output),
                Err(message) => return Err(format!("{}: {message}", record.line)),
            }
        }
        runner.finish().map(|()| outputs)
    });
    result.unwrap_or_else(|message| panic!("{}:{message}", path.display()))
}

/// Runs a test that uses its sessions directly, on a thread with the stack that they need.
fn with_sessions(test: impl Future<Output = ()> + Send + 'static) {
    with_runtime(async { tokio::spawn(with_offloading(test)).await }).unwrap();
}

fn with_runtime<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_stack_size(sql_planner::STACK_SIZE)
        .enable_all()
        .build()
        .unwrap();
    let result = runtime.block_on(work);
    // Dropping the runtime would wait for a statement that hangs.
    runtime.shutdown_background();
    result
}
