//! `--pipe`: bulk loading of RESP or inline commands from standard input.
//!
//! The input is parsed so that replies can be counted. After each read, the commands it completed
//! are sent as one pipeline. Invalid input stops the load, after every command before it has been
//! executed.

use super::bulk_routing::Router;
use super::confirm::{Danger, danger};
use super::session::{Session, is_streaming};
use crate::{ToolError, reply};
use std::io::{self, BufRead, BufReader};
use wire::{Args, Limits, Parsed, Partial, REQUEST_BYTES_MAX, Value, parse};

/// Small enough for the socket buffers, even after inline commands are expanded to RESP; see
/// [`Link::pipeline`].
const READ_BYTES: usize = 32 * 1024;

/// Sends standard input to the server and prints a summary. Returns whether every command
/// succeeded.
pub(super) fn load(session: &mut Session, is_confirmed: bool) -> Result<bool, ToolError> {
    let mut replies = 0u64;
    let mut errors = 0u64;
    let mut count = |reply: Value| {
        replies += 1;
        if let Value::Error(text) = reply {
            errors += 1;
            eprintln!("command {replies}: {}", reply::harmless(&text));
        }
    };
    let input = BufReader::with_capacity(READ_BYTES, decoding::reader(io::stdin()));
    let result = if session.follows_redirects() {
        let mut router = Router::new(session)?;
        for_each_batch(input, is_confirmed, |batch| {
            router.send(batch.requests(), &mut count)
        })
        .and_then(|()| router.finish())
    } else {
        let link = session.link()?;
        for_each_batch(input, is_confirmed, |batch| {
            let replies = link.pipeline(&batch.requests, batch.ends.len())?;
            replies.into_iter().for_each(&mut count);
            Ok(())
        })
    };
    println!("errors: {errors}, replies: {replies}");
    result.map(|()| errors == 0)
}

/// Complete requests in RESP.
#[derive(Default)]
struct Batch {
    requests: Vec<u8>,
    /// Where each request ends.
    ends: Vec<usize>,
}

fn for_each_batch(
    mut input: impl BufRead,
    is_confirmed: bool,
    mut send: impl FnMut(&Batch) -> Result<(), ToolError>,
) -> Result<(), ToolError> {
    let mut pending = Vec::new();
    let mut parser = Partial::default();
    let mut sent = 0;
    loop {
        let chunk = input
            .fill_buf()
            .map_err(ToolError::step("cannot read standard input"))?;
        let length = chunk.len();
        pending.extend_from_slice(chunk);
        input.consume(length);
        if length == 0 && !pending.starts_with(b"*") {
            // The last inline command needs no line terminator.
            pending.push(b'\n');
        }
        let mut batch = Batch::default();
        let consumed = batch.fill(&pending, &mut parser, is_confirmed);
        send(&batch)?;
        sent += batch.ends.len();
        let invalid = |reason: &str| ToolError::Usage(format!("command {}: {reason}", sent + 1));
        pending.drain(..consumed.map_err(|reason| invalid(&reason))?);
        if pending.len() > REQUEST_BYTES_MAX {
            return Err(invalid("larger than 1 GiB"));
        }
        if length == 0 {
            return if pending.is_empty() {
                Ok(())
            } else {
                Err(invalid("unexpected end of input"))
            };
        }
    }
}

/// Editors and Git change the line ends of RESP files. The parser would wait for more input.
fn check_resp_line_end(input: &[u8]) -> Result<(), &'static str> {
    let Some(rest) = input.strip_prefix(b"*") else {
        return Ok(());
    };
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit());
    match rest[digits.count()..] {
        [b'\n', ..] | [b'\r', b'$', ..] => Err("RESP lines must end with CRLF"),
        _ => Ok(()),
    }
}

impl Batch {
    fn requests(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts
            .zip(&self.ends)
            .map(|(start, end)| &self.requests[*start..*end])
    }

    /// Adds the complete commands at the start of `input` and returns their length.
    fn fill(
        &mut self,
        input: &[u8],
        parser: &mut Partial,
        is_confirmed: bool,
    ) -> Result<usize, String> {
        let mut at = 0;
        loop {
            check_resp_line_end(&input[at..])?;
            let length = match parser.advance(&input[at..], &Limits::OPEN) {
                Parsed::Incomplete => return Ok(at),
                Parsed::Malformed(error) => {
                    return Err(error
                        .text()
                        .map_or_else(|| "protocol error".to_owned(), String::from));
                }
                Parsed::Nothing { bytes } => bytes,
                Parsed::Request { bytes } => self
                    .push(&input[at..at + bytes], is_confirmed)
                    .map(|()| bytes)?,
                Parsed::Inline { bytes, request } => {
                    decoding::check_line(&input[at..at + bytes])?;
                    self.push(&request, is_confirmed).map(|()| bytes)?
                }
            };
            at += length;
            parser.clear();
        }
    }

    fn push(&mut self, request: &[u8], is_confirmed: bool) -> Result<(), String> {
        let mut spans = Vec::new();
        let Parsed::Request { .. } = parse(request, &Limits::OPEN, &mut spans) else {
            return Err("protocol error".to_owned());
        };
        let head: Vec<Vec<u8>> = Args::new(request, &spans)
            .iter_from(0)
            .take(2)
            .map(<[u8]>::to_ascii_uppercase)
            .collect();
        if is_streaming(&head)
            || head[0].ends_with(b"UNSUBSCRIBE")
            || head == [&b"CLIENT"[..], b"REPLY"]
        {
            return Err("--pipe only supports commands with exactly one reply".to_owned());
        }
        if !is_confirmed
            && matches!(
                danger(&head),
                Some(Danger::Everything | Danger::Database | Danger::Stop)
            )
        {
            return Err(format!(
                "{} cannot be undone and requires --yes",
                head[0].escape_ascii()
            ));
        }
        self.requests.extend_from_slice(request);
        self.ends.push(self.requests.len());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PING: &str = "*1\r\n$4\r\nPING\r\n";

    /// Checks, for every read size, that two PINGs are sent and how the load ends.
    #[track_caller]
    fn check(input: &str, error: Option<&str>) {
        for size in 3..=input.len() {
            let mut sent = Vec::new();
            let mut count = 0;
            let result = for_each_batch(
                BufReader::with_capacity(size, decoding::reader(input.as_bytes())),
                false,
                |batch| {
                    sent.extend_from_slice(&batch.requests);
                    count += batch.ends.len();
                    Ok(())
                },
            );
            assert_eq!(
                (sent, count),
                (PING.repeat(2).into_bytes(), 2),
                "read size {size}"
            );
            assert_eq!(
                result.err(),
                error.map(|reason| ToolError::Usage(format!("command 3: {reason}")))
            );
        }
    }

    #[test]
    fn accepts_resp_and_inline_commands() {
        check(&PING.repeat(2), None);
        check(&format!("\u{feff}{PING}\r\n\nPING"), None);
    }

    #[test]
    fn stops_at_first_invalid_command() {
        for (rest, reason) in [
            ("*2\r\n$3\r\nGET\r\n", "unexpected end of input"),
            ("*1\n$4\nPING\n", "RESP lines must end with CRLF"),
            ("RPUSH l x\rRPUSH l y\r", "lines must end with LF or CRLF"),
            (
                "*x\r\nPING\n",
                "ERR Protocol error: invalid multibulk length",
            ),
            (
                "flushall\nPING\n",
                "FLUSHALL cannot be undone and requires --yes",
            ),
            (
                "client reply off\nPING\n",
                "--pipe only supports commands with exactly one reply",
            ),
        ] {
            check(&format!("PING\n{PING}{rest}"), Some(reason));
        }
    }
}
