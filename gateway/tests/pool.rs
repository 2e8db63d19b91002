//! Tests the connection pool against a fake server that disconnects, replies late, stops reading or
//! never replies.

use gateway::{Caller, Config, Pool, PoolError, Proof};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener as StdListener};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::Instant;
use wire::Value;

/// The capacity of a queue, and its connections, each of which takes one more call.
const QUEUE: usize = 1024;
const CONNECTIONS: usize = 8;

/// A fake of the engine's internal socket.
struct Server {
    listener: UnixListener,
}

/// A connection from the gateway.
struct Connection {
    stream: BufStream<UnixStream>,
}

impl Server {
    /// A server and its pool. `name` must be unique among the tests.
    fn new(name: &str) -> (Server, Pool) {
        let name = format!("corewheel-test-{name}-{}", std::process::id());
        let listener =
            StdListener::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        listener.set_nonblocking(true).unwrap();
        let door = format!("@{name}");
        let secret = "open".to_owned();
        let config = Config {
            door,
            secret,
            http: Vec::new(),
            grpc: Vec::new(),
            only_tls: false,
            collector: None,
            backups: None,
            takes_over: false,
        };
        (
            Server {
                listener: UnixListener::from_std(listener).unwrap(),
            },
            Pool::connect(&config),
        )
    }

    /// Accepts and authenticates the next connection.
    async fn accept(&self) -> Connection {
        let mut connection = Connection {
            stream: BufStream::new(self.listener.accept().await.unwrap().0),
        };
        assert_eq!(connection.request().await, "GATEWAY OPEN open");
        connection.reply("+OK").await;
        connection
    }
}

impl Connection {
    async fn line(&mut self) -> String {
        let mut line = String::new();
        self.stream.read_line(&mut line).await.unwrap();
        line.trim_end().to_owned()
    }

    /// The next request, with its arguments joined by spaces.
    async fn request(&mut self) -> String {
        let count: usize = self
            .line()
            .await
            .strip_prefix('*')
            .expect("a request")
            .parse()
            .unwrap();
        let mut args = Vec::new();
        for _ in 0..count {
            let length: usize = self
                .line()
                .await
                .strip_prefix('$')
                .expect("a word")
                .parse()
                .unwrap();
            let mut word = vec![0; length + 2];
            self.stream.read_exact(&mut word).await.unwrap();
            args.push(String::from_utf8(word[..length].to_vec()).unwrap());
        }
        args.join(" ")
    }

    async fn reply(&mut self, text: &str) {
        self.stream
            .write_all(format!("{text}\r\n").as_bytes())
            .await
            .unwrap();
        self.stream.flush().await.unwrap();
    }

    /// Answers a client's request with its last argument.
    async fn echo(&mut self) {
        assert!(self.request().await.starts_with("GATEWAY AS 0 127.0.0.1:1"));
        let mut word = self.request().await;
        if word == "GATEWAY RESERVE" {
            self.reply("+OK").await;
            word = self.request().await;
        }
        self.reply(&format!("+OK\r\n+{}", word.rsplit(' ').next().unwrap()))
            .await;
    }
}

fn caller(until: Instant) -> Caller {
    Caller {
        origin: "127.0.0.1:1".parse().unwrap(),
        namespace: "0".to_owned(),
        proof: Proof::None,
        trace: None,
        until,
    }
}

/// A caller whose deadline is an hour away.
fn long_timeout() -> Caller {
    caller(Instant::now() + Duration::from_secs(3600))
}

async fn get(pool: Pool, key: &str) -> Result<Value, PoolError> {
    pool.ask(&long_timeout(), &["GET", key]).await
}

/// A caller whose deadline has passed.
fn timed_out() -> Caller {
    caller(Instant::now())
}

fn status(word: &str) -> Result<Value, PoolError> {
    Ok(Value::Status(word.to_owned()))
}

#[tokio::test]
async fn a_broken_connection_loses_only_the_calls_in_flight() {
    let (server, pool) = Server::new("breaks");
    let asking = tokio::spawn(get(pool.clone(), "a"));
    let mut connection = server.accept().await;
    connection.request().await;
    connection.request().await;
    drop(connection);
    assert_eq!(asking.await.unwrap(), Err(PoolError::Lost));
    let (answered, ()) = tokio::join!(get(pool.clone(), "b"), async {
        server.accept().await.echo().await
    });
    assert_eq!(answered, status("b"));
}

#[tokio::test]
async fn a_late_reply_is_not_given_to_another_call() {
    let (server, pool) = Server::new("late");
    let asking = tokio::spawn(get(pool.clone(), "a"));
    let mut connection = server.accept().await;
    connection.request().await;
    assert_eq!(connection.request().await, "GET a");
    // The caller gives up.
    asking.abort();
    let _ = asking.await;
    let answering = async {
        connection.reply("+OK\r\n+a").await;
        tokio::select! {
            () = connection.echo() => {}
            mut other = server.accept() => other.echo().await,
        }
    };
    let (answered, ()) = tokio::join!(get(pool.clone(), "b"), answering);
    assert_eq!(answered, status("b"));
}

#[tokio::test]
async fn a_server_that_does_not_read_blocks_one_connection() {
    let (server, pool) = Server::new("stuck");
    let large = "x".repeat(8 << 20);
    let stuck = tokio::spawn({
        let pool = pool.clone();
        let large = large.clone();
        async move { pool.ask(&long_timeout(), &["ECHO", &large]).await }
    });
    let mut first = server.accept().await;
    first.request().await;
    assert_eq!(first.request().await, "GATEWAY RESERVE");
    let (answered, ()) = tokio::join!(get(pool.clone(), "b"), async {
        server.accept().await.echo().await
    });
    assert_eq!(answered, status("b"));
    assert_eq!(first.request().await.len(), "ECHO ".len() + large.len());
    first.reply("+OK\r\n+OK\r\n+read").await;
    assert_eq!(stuck.await.unwrap(), status("read"));
}

#[tokio::test]
async fn a_full_queue_rejects_new_calls_and_keeps_queued_ones() {
    let (server, pool) = Server::new("full");
    let asking: Vec<_> = (0..QUEUE + CONNECTIONS)
        .map(|_| tokio::spawn(get(pool.clone(), "a")))
        .collect();
    // No connection is accepted yet: each connection holds a request, and the queue fills.
    let mut refused = pool.ask(&timed_out(), &["GET", "b"]).await;
    for _ in 0..QUEUE {
        if refused == Err(PoolError::Busy) {
            break;
        }
        refused = pool.ask(&timed_out(), &["GET", "b"]).await;
    }
    assert_eq!(refused, Err(PoolError::Busy));
    tokio::spawn(async move {
        loop {
            let mut connection = server.accept().await;
            tokio::spawn(async move {
                loop {
                    connection.echo().await;
                }
            });
        }
    });
    for asked in asking {
        assert_eq!(asked.await.unwrap(), status("a"));
    }
}

/// The paused clock advances whenever all tasks are idle.
#[tokio::test(start_paused = true)]
async fn a_call_fails_at_its_deadline() {
    let (server, pool) = Server::new("silent");
    let begun = Instant::now();
    let (answered, _connection) = tokio::join!(get(pool.clone(), "a"), server.accept());
    assert_eq!(answered, Err(PoolError::Late));
    assert_eq!(begun.elapsed().as_secs(), 3600);
}

#[tokio::test]
async fn a_rejected_caller_runs_no_command() {
    let (server, pool) = Server::new("refuses");
    let refusing = async {
        let mut connection = Connection {
            stream: BufStream::new(server.listener.accept().await.unwrap().0),
        };
        connection.request().await;
        connection.reply("-ERR no").await;
    };
    let (answered, ()) = tokio::join!(get(pool.clone(), "a"), refusing);
    assert_eq!(answered, Err(PoolError::Away));
}

#[tokio::test]
async fn a_blocking_call_has_its_own_connection_and_closes_it_when_cancelled() {
    let (server, pool) = Server::new("blocking");
    let block = |key: &'static str| {
        let pool = pool.clone();
        tokio::spawn(async move { pool.ask_blocking(&long_timeout(), &["BLPOP", key]).await })
    };
    let first = block("a");
    let mut dedicated = server.accept().await;
    dedicated.echo().await;
    assert_eq!(first.await.unwrap(), status("a"));

    let second = block("b");
    dedicated.request().await;
    assert_eq!(dedicated.request().await, "GATEWAY RESERVE");
    assert_eq!(
        dedicated.request().await,
        "BLPOP b",
        "the idle connection is reused"
    );
    let (answered, ()) = tokio::join!(get(pool.clone(), "c"), async {
        server.accept().await.echo().await
    });
    assert_eq!(answered, status("c"));
    second.abort();
    assert_eq!(dedicated.stream.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn an_idle_connection_that_the_server_closes_is_dropped() {
    let (server, pool) = Server::new("idle");
    for _ in 0..=CONNECTIONS {
        let asking = tokio::spawn(get(pool.clone(), "a"));
        let mut connection = server.accept().await;
        connection.echo().await;
        assert_eq!(asking.await.unwrap(), status("a"));
        connection.stream.shutdown().await.unwrap();
        assert_eq!(connection.stream.read(&mut [0]).await.unwrap(), 0);
    }
}
