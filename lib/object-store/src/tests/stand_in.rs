//! An HTTP server that answers with a closure, one request per connection.

use crate::config::{Environment, open_with_retry};
use crate::{Bucket, StoreError};
use object_store::{BackoffConfig, RetryConfig};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

pub(super) struct Request {
    /// The method, path and query.
    pub(super) line: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: Vec<u8>,
}

pub(super) struct StandIn {
    pub(super) url: String,
    lines: Arc<Mutex<Vec<String>>>,
}

impl StandIn {
    /// `respond` returns the bytes of a response, after which the connection is closed.
    pub(super) fn start(respond: impl Fn(&Request) -> Vec<u8> + Send + Sync + 'static) -> StandIn {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let lines = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::new((respond, url.clone(), lines.clone()));
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let shared = shared.clone();
                thread::spawn(move || -> io::Result<()> {
                    let (respond, url, lines) = &*shared;
                    let request = read_request(&stream, url)?;
                    lines.lock().unwrap().push(request.line.clone());
                    stream.write_all(&respond(&request))
                });
            }
        });
        StandIn { url, lines }
    }

    /// The requests so far.
    pub(super) fn lines(&self) -> Vec<String> {
        self.lines.lock().unwrap().clone()
    }

    /// Points every store and proxy at the stand-in. `@` in a value stands for its address.
    pub(super) fn environment(&self, variables: &[(&str, &str)]) -> Environment {
        let base = [
            ("ALLOW_HTTP", "true"),
            ("AWS_ENDPOINT_URL", "@"),
            ("AWS_PROXY_URL", "@"),
            ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
            ("AZURE_STORAGE_ENDPOINT", "@"),
            ("AZURE_PROXY_URL", "@"),
            ("GOOGLE_BASE_URL", "@"),
            ("GOOGLE_PROXY_URL", "@"),
        ];
        let all = base.iter().chain(variables);
        all.map(|(name, value)| (name.to_string(), value.replace('@', &self.url)))
            .collect()
    }
}

/// Opens a bucket whose requests are retried twice, without a pause, within `retry_timeout`.
pub(super) fn open(
    address: &str,
    environment: &Environment,
    retry_timeout: Duration,
) -> Result<Bucket, StoreError> {
    let retry = RetryConfig {
        backoff: BackoffConfig {
            init_backoff: Duration::from_millis(1),
            max_backoff: Duration::from_millis(2),
            base: 2.0,
        },
        max_retries: 2,
        retry_timeout,
    };
    open_with_retry(address, environment, retry)
}

/// A request for another host keeps its whole address in `line`.
fn read_request(stream: &TcpStream, own_url: &str) -> io::Result<Request> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let mut head = lines.take_while(|line| !line.is_empty());
    let line = head.next().ok_or(io::ErrorKind::UnexpectedEof)?;
    let line = line.trim_end_matches(" HTTP/1.1").replacen(own_url, "", 1);
    let header = |line: String| {
        let (name, value) = line.split_once(": ")?;
        Some((name.to_ascii_lowercase(), value.to_owned()))
    };
    let headers: BTreeMap<_, _> = head.filter_map(header).collect();
    let length = headers.get("content-length");
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    Ok(Request {
        line,
        headers,
        body,
    })
}

/// Each of `headers` ends with CRLF.
pub(super) fn response(status: u16, headers: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    let body = body.as_ref();
    let head = format!(
        "HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: {}\r\n\
         Last-Modified: Mon, 04 Jan 2027 00:00:00 GMT\r\n{headers}\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

pub(super) fn ok(body: impl AsRef<[u8]>) -> Vec<u8> {
    response(200, "ETag: \"1\"\r\n", body)
}
