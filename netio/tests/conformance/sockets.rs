//! Tests that need real sockets: addresses in use, Unix socket files, socket options, descriptor
//! exhaustion and containers that forbid io_uring.

use crate::machine::{Machine, epoll, uring};
use crate::world::{World, one_connection, poll_until, send_all, take};
use netio::{Backend, Choice, Event, Kernel, Listen, Options, Sent, Wait};
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::process::Command;

macro_rules! both {
    ($($case:ident),* $(,)?) => {
        mod on_uring {
            $(#[test] fn $case() { if let Some(world) = super::uring() { super::$case(world); } })*
        }
        mod on_epoll {
            $(#[test] fn $case() { super::$case(super::epoll()); })*
        }
    };
}

both!(
    port_in_use_is_rejected,
    workers_share_a_port,
    unix_sockets_are_shared_and_cleaned_up,
    occupied_unix_paths_are_not_replaced,
    accepted_sockets_inherit_their_options,
    accept_resumes_after_descriptor_exhaustion,
    nothing_is_leaked,
    adopted_socket_works_as_connection,
    detached_connection_can_be_adopted,
    inherited_listeners_are_reused,
);

fn port_in_use_is_rejected<K: Kernel>(mut world: Machine<K>) {
    // A socket opened outside this crate stands in for another process.
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = other.local_addr().unwrap();
    let mut kernel = world.open(Options::default());
    let refused = kernel.listen(&Listen::Tcp(at)).unwrap_err();
    assert_eq!(refused.cause.kind(), ErrorKind::AddrInUse);
    assert!(
        refused
            .to_string()
            .starts_with(&format!("cannot bind on {at}: ")),
        "{refused}"
    );
    drop(other);
    kernel.listen(&Listen::Tcp(at)).unwrap();
    // Other processes cannot bind our port either.
    assert_eq!(
        TcpListener::bind(at).unwrap_err().kind(),
        ErrorKind::AddrInUse
    );
}

fn adopted_socket_works_as_connection<K: Kernel>(mut world: Machine<K>) {
    let mut kernel = world.open(Options::default());
    let (mut ours, theirs) = UnixStream::pair().unwrap();
    let conn = kernel
        .adopt(theirs.into())
        .expect("the backend has real sockets");
    ours.write_all(b"hello").unwrap();
    poll_until(&mut world, &mut kernel, "receive", |_, kernel, event| {
        let Some(Event::Received { conn: from, buffer }) = event else {
            return false;
        };
        assert_eq!((from, kernel.bytes(buffer)), (conn, &b"hello"[..]));
        kernel.release(buffer);
        true
    });
    assert_eq!(kernel.send(conn, b"world"), Sent::All);
    let mut reply = [0; 5];
    ours.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"world");
    drop(ours);
    poll_until(
        &mut world,
        &mut kernel,
        "the end of the stream",
        |_, _, event| matches!(event, Some(Event::Ended { conn: of, .. }) if of == conn),
    );
    kernel.close(conn);
}

fn detached_connection_can_be_adopted<K: Kernel>(mut world: Machine<K>) {
    let mut one = world.open(Options::default());
    let mut other = world.open(Options::default());
    let (mut client, conn, _) = one_connection(&mut world, &mut one);
    send_all(&mut one, conn, b"one ");
    let mut socket = None;
    let mut received = Vec::new();
    client.write_all(b"first").unwrap();
    for _ in 0..crate::world::ITERATIONS_MAX {
        let mut events = Vec::new();
        one.turn(Wait::Poll, &mut events).unwrap();
        for event in events {
            let Event::Received { buffer, .. } = event else {
                continue;
            };
            received.extend(take(&mut one, buffer));
        }
        // Detach only after the first message, so that it is known which backend receives each one.
        if received == b"first" {
            socket = one.detach(conn);
        }
        if socket.is_some() {
            break;
        }
    }
    client.write_all(b"second").unwrap();
    assert_eq!(one.send(conn, b"?"), Sent::Gone, "the old ID is invalid");
    let conn = other
        .adopt(socket.expect("the connection was detached"))
        .expect("the backend has real sockets");
    poll_until(
        &mut world,
        &mut other,
        "the second message",
        |_, kernel, event| {
            let Some(Event::Received { conn: from, buffer }) = event else {
                return false;
            };
            assert_eq!((from, &take(kernel, buffer)[..]), (conn, &b"second"[..]));
            true
        },
    );
    assert_eq!(other.send(conn, b"other"), Sent::All);
    let mut replies = [0; 9];
    client.read_exact(&mut replies).unwrap();
    assert_eq!(&replies, b"one other");
}

fn inherited_listeners_are_reused<K: Kernel>(mut world: Machine<K>) {
    let before = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = Listen::Tcp(before.local_addr().unwrap());
    // Two workers of the previous process listened on this address.
    netio::inherited_listeners::inherit(before.try_clone().unwrap().into());
    netio::inherited_listeners::inherit(before.into());
    let Listen::Tcp(addr) = at else {
        unreachable!()
    };
    let mut client = TcpStream::connect(addr).unwrap();
    client.write_all(b"hello").unwrap();
    let mut kernel = world.open(Options::default());
    assert!(netio::inherited_listeners::is_left(&at));
    kernel.listen(&at).unwrap();
    kernel.listen(&at).unwrap();
    assert!(!netio::inherited_listeners::is_left(&at));
    poll_until(
        &mut world,
        &mut kernel,
        "the queued client's data",
        |_, kernel, event| {
            let Some(Event::Received { buffer, .. }) = event else {
                return false;
            };
            take(kernel, buffer) == b"hello"
        },
    );
}

fn workers_share_a_port<K: Kernel>(mut world: Machine<K>) {
    let mut first = world.open(Options::default());
    let mut second = world.open(Options::default());
    let listener = first.listen(&Listen::Tcp(world.address())).unwrap();
    let at = first.listener_addr(listener).unwrap();
    second.listen(&Listen::Tcp(at)).unwrap();
    let _clients: Vec<_> = (0..64).map(|_| world.connect(at)).collect();
    let mut accepted = [0, 0];
    for _ in 0..crate::world::ITERATIONS_MAX {
        for (kernel, count) in [&mut first, &mut second].into_iter().zip(&mut accepted) {
            let mut events = Vec::new();
            kernel
                .turn(
                    Wait::AtMost(std::time::Duration::from_millis(1)),
                    &mut events,
                )
                .unwrap();
            *count += events.len();
        }
        if accepted.iter().sum::<usize>() == 64 {
            break;
        }
    }
    assert_eq!(accepted.iter().sum::<usize>(), 64);
    assert!(accepted.iter().all(|count| *count > 0), "{accepted:?}");
}

/// Creates a directory private to this test.
fn scratch_dir(name: &str) -> PathBuf {
    let scratch_dir = std::env::temp_dir().join(format!(
        "netio-{name}-{}-{:?}",
        std::process::id(),
        std::thread::current().id()
    ));
    std::fs::create_dir_all(&scratch_dir).unwrap();
    scratch_dir
}

fn unix_sockets_are_shared_and_cleaned_up<K: Kernel>(mut world: Machine<K>) {
    let scratch_dir = scratch_dir("shared");
    let path = scratch_dir.join("socket");
    // A file that a killed predecessor left behind.
    drop(UnixListener::bind(&path).unwrap());
    assert!(path.exists());
    let mut first = world.open(Options::default());
    let mut second = world.open(Options::default());
    let listener = first
        .listen(&Listen::Unix {
            path: path.clone(),
            mode: Some(0o750),
        })
        .unwrap();
    second
        .listen(&Listen::Unix {
            path: scratch_dir.join(".").join("socket"),
            mode: None,
        })
        .unwrap();
    assert_eq!(first.listener_addr(listener), None);
    assert_eq!(
        std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o750
    );
    // Either worker may accept the connection.
    let mut client = UnixStream::connect(&path).unwrap();
    client.write_all(b"hello").unwrap();
    let mut replied = false;
    for _ in 0..crate::world::ITERATIONS_MAX {
        for kernel in [&mut first, &mut second] {
            let mut events = Vec::new();
            kernel
                .turn(
                    Wait::AtMost(std::time::Duration::from_millis(1)),
                    &mut events,
                )
                .unwrap();
            for event in events {
                if let Event::Received { conn, buffer } = event {
                    let bytes = take(kernel, buffer);
                    assert_eq!(
                        (kernel.peer_addr(conn), kernel.local_addr(conn)),
                        (None, None)
                    );
                    assert_eq!(kernel.send(conn, &bytes), Sent::All);
                    replied = true;
                }
            }
        }
        if replied {
            break;
        }
    }
    let mut reply = [0; 5];
    client.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"hello");
    let stop_and_drain = |kernel: &mut K| {
        kernel.stop_listening();
        for _ in 0..5 {
            kernel
                .turn(
                    Wait::AtMost(std::time::Duration::from_millis(1)),
                    &mut Vec::new(),
                )
                .unwrap();
        }
    };
    stop_and_drain(&mut first);
    assert!(path.exists(), "the second still listens");
    UnixStream::connect(&path).unwrap();
    stop_and_drain(&mut second);
    assert!(!path.exists(), "the last listener removes the socket file");
    std::fs::remove_dir(&scratch_dir).unwrap();
}

fn occupied_unix_paths_are_not_replaced<K: Kernel>(mut world: Machine<K>) {
    let scratch_dir = scratch_dir("others");
    let mut kernel = world.open(Options::default());
    let live = scratch_dir.join("live");
    let other = UnixListener::bind(&live).unwrap();
    let refused = kernel
        .listen(&Listen::Unix {
            path: live.clone(),
            mode: None,
        })
        .unwrap_err();
    assert_eq!(refused.cause.kind(), ErrorKind::AddrInUse);
    assert!(
        refused.to_string().contains("another process listens"),
        "{refused}"
    );
    UnixStream::connect(&live).unwrap();
    drop(other);
    let file = scratch_dir.join("file");
    std::fs::write(&file, "precious").unwrap();
    let refused = kernel
        .listen(&Listen::Unix {
            path: file.clone(),
            mode: None,
        })
        .unwrap_err();
    assert_eq!(refused.cause.kind(), ErrorKind::AlreadyExists);
    assert_eq!(std::fs::read(&file).unwrap(), b"precious");
    let nowhere = kernel
        .listen(&Listen::Unix {
            path: scratch_dir.join("no").join("where"),
            mode: None,
        })
        .unwrap_err();
    assert_eq!(nowhere.cause.kind(), ErrorKind::NotFound);
    let long = kernel
        .listen(&Listen::Unix {
            path: scratch_dir.join("x".repeat(200)),
            mode: None,
        })
        .unwrap_err();
    assert_eq!(long.cause.kind(), ErrorKind::InvalidInput);
    std::fs::remove_dir_all(&scratch_dir).unwrap();
}

fn accepted_sockets_inherit_their_options<K: Kernel>(mut world: Machine<K>) {
    let mut kernel = world.open(Options::default());
    let (client, conn, listener) = one_connection(&mut world, &mut kernel);
    let fd = kernel.descriptor(conn);
    let option = |level, name| {
        let mut value = 0;
        let mut bytes = size_of::<libc::c_int>() as libc::socklen_t;
        // SAFETY: both pointers are valid for writing, and `bytes` is the size of `value`.
        let done =
            unsafe { libc::getsockopt(fd, level, name, (&raw mut value).cast(), &raw mut bytes) };
        assert_eq!(done, 0);
        value
    };
    assert_eq!(option(libc::IPPROTO_TCP, libc::TCP_NODELAY), 1);
    assert_eq!(option(libc::SOL_SOCKET, libc::SO_KEEPALIVE), 1);
    assert_eq!(option(libc::IPPROTO_TCP, libc::TCP_KEEPIDLE), 300);
    assert_eq!(kernel.peer_addr(conn), client.local_addr().ok());
    assert_eq!(kernel.local_addr(conn), kernel.listener_addr(listener));
}

/// Reruns the calling test in a child process, where it may change process-wide state. Returns true
/// in the child.
fn in_own_process() -> bool {
    const MARK: &str = "NETIO_TEST_IN_OWN_PROCESS";
    if std::env::var_os(MARK).is_some() {
        return true;
    }
    let name = std::thread::current()
        .name()
        .expect("test threads are named after their test")
        .to_owned();
    let own = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &name, "--nocapture", "--test-threads=1"])
        .env(MARK, "")
        .output()
        .unwrap();
    let output =
        String::from_utf8_lossy(&own.stdout).into_owned() + &String::from_utf8_lossy(&own.stderr);
    assert!(
        own.status.success() && output.contains("1 passed"),
        "{output}"
    );
    false
}

fn descriptors_open() -> Vec<usize> {
    let mut open: Vec<usize> = std::fs::read_dir("/proc/self/fd")
        .unwrap()
        .map(|entry| {
            entry
                .unwrap()
                .file_name()
                .to_str()
                .unwrap()
                .parse()
                .unwrap()
        })
        .collect();
    open.sort_unstable();
    open
}

/// Opens descriptors until the process has only `left` more.
fn use_up_descriptors(left: u64) -> Vec<File> {
    let limit = libc::rlimit {
        rlim_cur: 300,
        rlim_max: 300,
    };
    // SAFETY: `limit` outlives the call.
    let status = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
    assert_eq!(status, 0);
    let mut filler: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    filler.truncate(filler.len() - left as usize);
    filler
}

fn accept_resumes_after_descriptor_exhaustion<K: Kernel>(mut world: Machine<K>) {
    const CLIENTS: usize = 40;
    if !in_own_process() {
        return;
    }
    // io_uring captures the limit when the accept is submitted, so lower it first.
    drop(use_up_descriptors(1));
    let mut kernel = world.open(Options::default());
    let (mut first, first_conn, listener) = one_connection(&mut world, &mut kernel);
    let at = kernel.listener_addr(listener).unwrap();
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| world.connect(at)).collect();
    let filler = use_up_descriptors(5);
    let mut accepted = Vec::new();
    let mut events = Vec::new();
    // Some clients are accepted before descriptors run out. Existing connections are still served.
    for round in 0..20u8 {
        first.write_all(&[round]).unwrap();
        let mut echoed = false;
        for _ in 0..crate::world::ITERATIONS_MAX {
            kernel.turn(Wait::Forever, &mut events).unwrap();
            for event in events.drain(..) {
                match event {
                    Event::Accepted { conn, .. } => accepted.push(conn),
                    Event::Received { conn, buffer } => {
                        assert_eq!(conn, first_conn);
                        assert_eq!(take(&mut kernel, buffer), [round]);
                        echoed = true;
                    }
                    other => panic!("unexpected {other:?}"),
                }
            }
            if echoed {
                break;
            }
        }
        assert!(echoed);
    }
    assert!(
        (1..CLIENTS / 2).contains(&accepted.len()),
        "{} accepted",
        accepted.len()
    );
    // Once descriptors are available again, every waiting client is accepted.
    drop(filler);
    poll_until(
        &mut world,
        &mut kernel,
        "all are accepted",
        |_, _, event| {
            if let Some(Event::Accepted { conn, .. }) = event {
                accepted.push(conn);
            }
            accepted.len() == CLIENTS
        },
    );
    for conn in &accepted {
        send_all(&mut kernel, *conn, b"!");
    }
    for client in &mut clients {
        client.set_nonblocking(false).unwrap();
        client.read_exact(&mut [0]).unwrap();
    }
}

fn nothing_is_leaked<K: Kernel>(mut world: Machine<K>) {
    if !in_own_process() {
        return;
    }
    let before = descriptors_open();
    for round in 0..20 {
        let mut kernel = world.open(Options::default());
        let (client, conn, listener) = one_connection(&mut world, &mut kernel);
        let at = kernel.listener_addr(listener).unwrap();
        // Drop the backend with connections in every state: send pending, paused, unread data, not
        // yet accepted.
        let reply = vec![7; <Machine<K> as World>::FLOOD_BYTES];
        if let Sent::Part { taken_bytes } = kernel.send(conn, &reply) {
            kernel.send_rest(conn, reply, taken_bytes);
        }
        let mut more: Vec<TcpStream> = (0..5).map(|_| world.connect(at)).collect();
        let mut conns = Vec::new();
        poll_until(&mut world, &mut kernel, "accept", |_, kernel, event| {
            if let Some(Event::Accepted { conn, .. }) = event {
                conns.push(conn);
                kernel.pause_receive(conn);
            }
            conns.len() == 5
        });
        more[0].write_all(b"unread").unwrap();
        kernel.close(conns[1]);
        if round % 2 == 0 {
            kernel.close(conn);
            kernel.stop_listening();
            kernel.turn(Wait::Poll, &mut Vec::new()).unwrap();
        }
        let waiting = TcpStream::connect(at);
        drop(kernel);
        drop((client, more, waiting));
    }
    assert_eq!(descriptors_open(), before);
}

#[test]
fn seccomp_denial_falls_back_to_epoll_with_reason() {
    assert_eq!(
        netio::choose(Choice::Epoll).unwrap(),
        Backend::Epoll { stepped_down: None }
    );
    // A seccomp filter applies to one thread, so choose the backend on that thread.
    let forbidden = std::thread::spawn(|| {
        forbid(libc::SYS_io_uring_setup);
        let refused = netio::choose(Choice::Uring).unwrap_err();
        (netio::choose(Choice::Auto).unwrap(), refused)
    });
    let (chosen, refused) = forbidden.join().unwrap();
    let Backend::Epoll {
        stepped_down: Some(message),
    } = chosen
    else {
        panic!("{chosen:?} was chosen")
    };
    // The sysctl causes the same error as the filter, and is reported first.
    if std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled")
        .is_ok_and(|value| value.trim() != "0")
    {
        assert!(
            message.contains("sysctl kernel.io_uring_disabled=0"),
            "{message}"
        );
    } else {
        assert!(
            message.contains("seccomp") && message.contains("allow io_uring_setup"),
            "{message}"
        );
    }
    assert_eq!(refused.to_string(), message);
    assert_eq!(refused.cause.raw_os_error(), Some(libc::EPERM));
    let mut kernel = netio::Epoll::open(Options::default(), Some(message.clone())).unwrap();
    assert_eq!(kernel.facts().stepped_down.as_ref(), Some(&message));
    kernel
        .listen(&Listen::Tcp(SocketAddr::from(([127, 0, 0, 1], 0))))
        .unwrap();
}

/// Makes one system call fail with EPERM in the calling thread, as container profiles do.
fn forbid(call: libc::c_long) {
    let step = |code: u32, yes: u8, no: u8, value: u32| libc::sock_filter {
        code: code as u16,
        jt: yes,
        jf: no,
        k: value,
    };
    let mut steps = [
        // The system call number is the first word of the filter's input.
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        step(
            libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K,
            0,
            1,
            call as u32,
        ),
        step(
            libc::BPF_RET | libc::BPF_K,
            0,
            0,
            libc::SECCOMP_RET_ERRNO | libc::EPERM as u32,
        ),
        step(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    // SAFETY: the program and its steps outlive the call, which copies them.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        assert_eq!(
            libc::prctl(
                libc::PR_SET_SECCOMP,
                libc::SECCOMP_MODE_FILTER,
                &raw const program
            ),
            0
        );
    }
}
