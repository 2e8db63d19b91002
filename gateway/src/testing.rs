//! A stand-in for the server in unit tests. It accepts every login, and its store is empty.

use crate::{Caller, Config, Pool, Proof};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::Instant;
use wire::Value;

/// A pool with its own server. No other test may use `name`.
pub(crate) fn pool(name: &str) -> Pool {
    let name = format!("corewheel-unit-{name}-{}", std::process::id());
    let listener = UnixListener::bind(format!("\0{name}")).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    let door = name;
    let secret = String::new();
    let http = Vec::new();
    let grpc = Vec::new();
    Pool::connect(&Config {
        door,
        secret,
        http,
        grpc,
        only_tls: false,
        collector: None,
        backups: None,
        takes_over: false,
    })
}

pub(crate) fn caller(user: &str) -> Caller {
    let origin = ([127, 0, 0, 1], 1).into();
    let until = Instant::now() + Duration::from_secs(3600);
    Caller {
        origin,
        namespace: "0".to_owned(),
        proof: Proof::Certificate(user.into()),
        trace: None,
        until,
    }
}

async fn serve(mut stream: UnixStream) -> Option<()> {
    let mut reader = crate::connection::ReplyReader::default();
    loop {
        reader.fill(&mut stream).await.ok()?;
        while let Some(request) = reader.take(1).unwrap() {
            let args: Vec<String> = request.unwrap()[0]
                .parts()
                .iter()
                .map(Value::text)
                .collect();
            let reply = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                ["GATEWAY", "AS", "", _, user] => format!("${}\r\n{user}\r\n", user.len()),
                ["KV.WATCH", .., "BLOCK", _] => continue,
                ["KV.WATCH", ..] => "*3\r\n:1\r\n:2\r\n*0\r\n".to_owned(),
                ["DEEP"] => "*1\r\n".repeat(1000) + ":1\r\n",
                _ => "+OK\r\n".to_owned(),
            };
            stream.write_all(reply.as_bytes()).await.ok()?;
        }
    }
}
