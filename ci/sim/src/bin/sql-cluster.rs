//! A simulated cluster for the tests of `sql/storage`, which control it through its standard input
//! and output.

use std::process::ExitCode;

fn main() -> ExitCode {
    let input = &mut std::io::stdin().lock();
    let output = &mut std::io::stdout().lock();
    match simulation::replica_set::sharding::serve_sql(input, output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(violation) => {
            eprintln!("{violation}");
            ExitCode::FAILURE
        }
    }
}
