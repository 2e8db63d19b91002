//! The way to the cores, tried on a server that does what cores seldom do: breaks off, answers
//! late, does not read, does not answer.

use gateway::{Caller, Config, Pool, PoolError, Proof};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener as StdListener};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::Instant;
use wire::Value;

/// Requests that wait, and connections that each take one more.
const QUEUE: usize = 1024;
const CARRIERS: usize = 8;

/// Stands where the cores would.
struct Server {
    listener: UnixListener,
}

/// A connection of the gateway's.
struct Connection {
    stream: BufStream<UnixStream>,
}

impl Server {
    /// A server by this name, which no other test may have, and the way to it.
    fn new(name: &str) -> (Server, Pool) {
        let name = format!("corewheel-test-{name}-{}", std::process::id());
        let listener =
            StdListener::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        listener.set_nonblocking(true).unwrap();
        let door = format!("@{name}");
        let secret = "open".to_owned();
        let plan = Config {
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
            Pool::connect(&plan),
        )
    }

    /// The next connection, which has proven what it is.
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

    /// The next request, its words with spaces between them.
    async fn request(&mut self) -> String {
        let count: usize = self
            .line()
            .await
            .strip_prefix('*')
            .expect("a request")
            .parse()
            .unwrap();
        let mut words = Vec::new();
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
            words.push(String::from_utf8(word[..length].to_vec()).unwrap());
        }
        words.join(" ")
    }

    async fn reply(&mut self, text: &str) {
        self.stream
            .write_all(format!("{text}\r\n").as_bytes())
            .await
            .unwrap();
        self.stream.flush().await.unwrap();
    }

    /// Answers a client's request with its own last word.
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

/// Somebody who waits for as long as it takes.
fn patient() -> Caller {
    caller(Instant::now() + Duration::from_secs(3600))
}

/// What such a one is answered.
async fn get(shards: Pool, key: &str) -> Result<Value, PoolError> {
    shards.ask(&patient(), &["GET", key]).await
}

/// Somebody who cannot wait at all.
fn hasty() -> Caller {
    caller(Instant::now())
}

fn said(word: &str) -> Result<Value, PoolError> {
    Ok(Value::Status(word.to_owned()))
}

#[tokio::test]
async fn a_broken_connection_loses_what_was_under_way_and_nothing_after() {
    let (server, shards) = Server::new("breaks");
    let asking = tokio::spawn(get(shards.clone(), "a"));
    let mut connection = server.accept().await;
    connection.request().await;
    connection.request().await;
    drop(connection);
    assert_eq!(asking.await.unwrap(), Err(PoolError::Lost));
    let (answered, ()) = tokio::join!(get(shards.clone(), "b"), async {
        server.accept().await.echo().await
    });
    assert_eq!(answered, said("b"));
}

#[tokio::test]
async fn an_answer_that_comes_late_is_not_taken_for_another() {
    let (server, shards) = Server::new("late");
    let asking = tokio::spawn(get(shards.clone(), "a"));
    let mut connection = server.accept().await;
    connection.request().await;
    assert_eq!(connection.request().await, "GET a");
    // Whoever asked does not wait any more.
    asking.abort();
    let _ = asking.await;
    let answering = async {
        connection.reply("+OK\r\n+a").await;
        tokio::select! {
            () = connection.echo() => {}
            mut other = server.accept() => other.echo().await,
        }
    };
    let (answered, ()) = tokio::join!(get(shards.clone(), "b"), answering);
    assert_eq!(answered, said("b"));
}

#[tokio::test]
async fn a_server_that_does_not_read_holds_up_one_connection() {
    let (server, shards) = Server::new("stuck");
    let large = "x".repeat(8 << 20);
    let stuck = tokio::spawn({
        let shards = shards.clone();
        let large = large.clone();
        async move { shards.ask(&patient(), &["ECHO", &large]).await }
    });
    let mut first = server.accept().await;
    first.request().await;
    assert_eq!(first.request().await, "GATEWAY RESERVE");
    let (answered, ()) = tokio::join!(get(shards.clone(), "b"), async {
        server.accept().await.echo().await
    });
    assert_eq!(answered, said("b"));
    assert_eq!(first.request().await.len(), "ECHO ".len() + large.len());
    first.reply("+OK\r\n+OK\r\n+read").await;
    assert_eq!(stuck.await.unwrap(), said("read"));
}

#[tokio::test]
async fn a_full_queue_refuses_and_loses_nobody_who_waits() {
    let (server, shards) = Server::new("full");
    let asking: Vec<_> = (0..QUEUE + CARRIERS)
        .map(|_| tokio::spawn(get(shards.clone(), "a")))
        .collect();
    // Nobody is let in yet: each connection holds a request, and the queue fills.
    let mut refused = shards.ask(&hasty(), &["GET", "b"]).await;
    for _ in 0..QUEUE {
        if refused == Err(PoolError::Busy) {
            break;
        }
        refused = shards.ask(&hasty(), &["GET", "b"]).await;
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
        assert_eq!(asked.await.unwrap(), said("a"));
    }
}

/// The clock goes on by itself while nothing else does.
#[tokio::test(start_paused = true)]
async fn nobody_waits_longer_than_they_said() {
    let (server, shards) = Server::new("silent");
    let begun = Instant::now();
    let (answered, _connection) = tokio::join!(get(shards.clone(), "a"), server.accept());
    assert_eq!(answered, Err(PoolError::Late));
    assert_eq!(begun.elapsed().as_secs(), 3600);
}

#[tokio::test]
async fn who_is_not_let_in_has_done_nothing() {
    let (server, shards) = Server::new("refuses");
    let refusing = async {
        let mut connection = Connection {
            stream: BufStream::new(server.listener.accept().await.unwrap().0),
        };
        connection.request().await;
        connection.reply("-ERR no").await;
    };
    let (answered, ()) = tokio::join!(get(shards.clone(), "a"), refusing);
    assert_eq!(answered, Err(PoolError::Away));
}

#[tokio::test]
async fn a_blocking_call_has_its_own_connection_and_closes_it_when_cancelled() {
    let (server, pool) = Server::new("blocking");
    let block = |key: &'static str| {
        let pool = pool.clone();
        tokio::spawn(async move { pool.ask_blocking(&patient(), &["BLPOP", key]).await })
    };
    let first = block("a");
    let mut dedicated = server.accept().await;
    dedicated.echo().await;
    assert_eq!(first.await.unwrap(), said("a"));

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
    assert_eq!(answered, said("c"));
    second.abort();
    assert_eq!(dedicated.stream.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn an_idle_connection_that_the_server_closes_is_dropped() {
    let (server, pool) = Server::new("idle");
    for _ in 0..=CARRIERS {
        let asking = tokio::spawn(get(pool.clone(), "a"));
        let mut connection = server.accept().await;
        connection.echo().await;
        assert_eq!(asking.await.unwrap(), said("a"));
        connection.stream.shutdown().await.unwrap();
        assert_eq!(connection.stream.read(&mut [0]).await.unwrap(), 0);
    }
}
