//! Server startup on the real kernel, and its behavior when startup fails.

use config::args::{ServerOptions, Switch};
use engine::runtime::server::Server;
use netio::Backend;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// Binds a port whose preceding port is free.
fn upper_of_two() -> TcpListener {
    loop {
        let upper = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        if TcpListener::bind(("127.0.0.1", upper.local_addr().unwrap().port() - 1)).is_ok() {
            return upper;
        }
    }
}

#[test]
fn no_replies_until_every_core_listens() {
    let taken = upper_of_two();
    let socket =
        std::env::temp_dir().join(format!("corewheel-machine-{}.sock", std::process::id()));
    let options = ServerOptions {
        port: Some(0),
        unixsocket: Some(socket.clone()),
        cores: Some("0,0".parse().unwrap()),
        cluster_ports: Some(Switch::On),
        cluster_port_first: Some(taken.local_addr().unwrap().port() - 1),
        ..ServerOptions::default()
    };
    let settings = options.into_config().unwrap().settings;
    let ended = AtomicBool::new(false);
    let (failure, answer) = thread::scope(|scope| {
        // The first core listens while the second finds its port in use and retries for a while.
        let client = scope.spawn(|| {
            let mut answer = String::new();
            while !ended.load(Ordering::Relaxed) {
                let Ok(mut stream) = UnixStream::connect(&socket) else {
                    continue;
                };
                let _ = stream.write_all(b"PING\r\nQUIT\r\n");
                let _ = stream.read_to_string(&mut answer);
                break;
            }
            answer
        });
        let started =
            Server::start_native(settings, Backend::Epoll { stepped_down: None }, &|_| Ok(()));
        ended.store(true, Ordering::Relaxed);
        (
            started.err().expect("a port is taken").to_string(),
            client.join().unwrap(),
        )
    });
    assert_eq!(answer, "");
    assert!(failure.contains("--cluster-port-first"), "{failure}");
}
