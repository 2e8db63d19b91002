//! `corewheel healthcheck`: a readiness probe for container images that have no HTTP client.

use crate::{EXIT_FAILED, complain};
use clap::Args;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::Duration;

/// Read timeout.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Args)]
pub(crate) struct HealthcheckOptions {
    /// The server's HTTP address.
    #[arg(long, default_value = "127.0.0.1:8379", value_name = "HOST:PORT")]
    http: String,
}

/// Exits with 0 if the server is ready. Otherwise prints the reason and exits with 1.
pub(crate) fn run(options: &HealthcheckOptions) -> ExitCode {
    let probe = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(&options.http)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(
            stream,
            "GET /readyz HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
            options.http
        )?;
        let mut answer = String::new();
        stream.take(64 * 1024).read_to_string(&mut answer)?;
        Ok(answer)
    };
    match probe() {
        Ok(answer) if answer.starts_with("HTTP/1.1 200 ") => ExitCode::SUCCESS,
        Ok(answer) => complain(
            EXIT_FAILED,
            &answer
                .rsplit("\r\n\r\n")
                .next()
                .unwrap_or_default()
                .trim_end(),
        ),
        Err(error) => complain(EXIT_FAILED, &format!("{}: {error}", options.http)),
    }
}
