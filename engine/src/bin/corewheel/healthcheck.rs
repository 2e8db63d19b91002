//! `corewheel healthcheck`: whether the server in the same container serves clients, for images that have nothing else to ask with.

use crate::{EXIT_FAILED, complain};
use clap::Args;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::Duration;

/// How long the answer may take.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Args)]
pub(crate) struct HealthcheckOptions {
    /// Where the server speaks HTTP.
    #[arg(long, default_value = "127.0.0.1:8379", value_name = "HOST:PORT")]
    http: String,
}

/// Exit status 0 if clients are served, 1 if not; then it says why.
pub(crate) fn run(options: &HealthcheckOptions) -> ExitCode {
    let ask = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(&options.http)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        write!(stream, "GET /readyz HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", options.http)?;
        let mut answer = String::new();
        stream.take(64 * 1024).read_to_string(&mut answer)?;
        Ok(answer)
    };
    match ask() {
        Ok(answer) if answer.starts_with("HTTP/1.1 200 ") => ExitCode::SUCCESS,
        Ok(answer) => complain(EXIT_FAILED, &answer.rsplit("\r\n\r\n").next().unwrap_or_default().trim_end()),
        Err(error) => complain(EXIT_FAILED, &format!("{}: {error}", options.http)),
    }
}
