//! Sample data that gives each page of the console something to show.

use super::{BEAT_INTERVAL, Client, TIMEOUT, request};
use client::Error;
use shards::command::{Flags, find};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Instant;

/// One command per line, with spaces only between arguments.
const COMMANDS: &str = include_str!("samples.txt");

/// Slow enough to appear in the slow log.
const LEADERBOARD: &str =
    "for i = 1, 5000 do redis.call('ZADD', KEYS[1], i * 7919 % 10007, 'player:' .. i) end";

pub(super) fn load(client: &mut Client) -> Result<(), Error> {
    let mut batch = Vec::new();
    let mut count = 1;
    for line in COMMANDS.lines() {
        let args: Vec<&str> = line.split(' ').collect();
        let (_, command) = find(args[0].as_bytes()).expect("the samples use known commands");
        if client.has_services || !command.flags.has(Flags::SERVICE) {
            request(&mut batch, &args);
            count += 1;
        }
    }
    request(&mut batch, &["EVAL", LEADERBOARD, "1", "leaderboard"]);
    client.exchange(&batch, count)
}

/// Creates the sample tables if SQL is installed. The demo is useful without them, so a failure is
/// only reported.
pub(super) fn load_tables(http_port: u16) {
    let started = Instant::now();
    while crate::sql_process::path().is_file() {
        let response = post_tables(http_port);
        // The gateway and the SQL process start after the server.
        let is_starting = match response.as_ref().map(|response| response.split(' ').nth(1)) {
            Ok(Some("200")) => return,
            Ok(status) => matches!(status, Some("409" | "503")),
            Err(error) => error.kind() == io::ErrorKind::ConnectionRefused,
        };
        if !is_starting || started.elapsed() > TIMEOUT {
            let cause = response.unwrap_or_else(|error| error.to_string());
            return eprintln!(
                "Cannot create the sample tables: {}",
                cause.lines().last().unwrap_or_default()
            );
        }
        std::thread::sleep(BEAT_INTERVAL);
    }
}

fn post_tables(http_port: u16) -> io::Result<String> {
    let body = serde_json::json!({ "query": include_str!("samples.sql") }).to_string();
    let mut response = String::new();
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, http_port))?;
    write!(
        stream,
        "POST /v1/sql HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    stream.read_to_string(&mut response).map(|_| response)
}
