//! Network test cases. Each opens a backend in a test environment and checks one guarantee of the
//! trait.

use crate::world::{
    ReadResult, World, one_connection, pattern, poll_until, read_exactly, send_all, take,
};
use netio::{ConnId, Event, Kernel, Listen, Options, Sent, Wait, Wake};
use std::collections::HashMap;

pub(crate) fn echoes_in_order<W: World>(mut world: W) {
    let mut kernel = world.open(Options::default());
    let (mut client, conn, _) = one_connection(&mut world, &mut kernel);
    let sent = pattern(300_000);
    let mut written = 0;
    let mut echoed = Vec::new();
    poll_until(&mut world, &mut kernel, "echo", |world, kernel, event| {
        match event {
            Some(Event::Received { conn: from, buffer }) => {
                assert_eq!(from, conn);
                let bytes = take(kernel, buffer);
                // The client reads continuously, so a full socket drains quickly.
                let mut from = 0;
                while from < bytes.len() {
                    match kernel.send(conn, &bytes[from..]) {
                        Sent::All => from = bytes.len(),
                        Sent::Part { taken_bytes } => from += taken_bytes,
                        Sent::Gone => panic!("the client is still connected"),
                    }
                    if let ReadResult::Bytes(more) = world.read(&mut client) {
                        echoed.extend(more);
                    }
                    world.advance_time();
                }
            }
            Some(other) => panic!("unexpected {other:?}"),
            None => {
                let end = sent.len().min(written + 7_001);
                written += world.write(&mut client, &sent[written..end]);
                if let ReadResult::Bytes(more) = world.read(&mut client) {
                    echoed.extend(more);
                }
            }
        }
        echoed.len() == sent.len()
    });
    assert_eq!(echoed, sent);
    assert_eq!(
        kernel.local_addr(conn).is_some(),
        kernel.peer_addr(conn).is_some()
    );
}

/// Sends a large reply until the socket is full, then passes the remainder to `send_rest`.
fn flood<K: Kernel>(kernel: &mut K, conn: ConnId, reply: Vec<u8>) {
    let mut from = 0;
    loop {
        match kernel.send(conn, &reply[from..]) {
            Sent::Part { taken_bytes } => from += taken_bytes,
            other => panic!(
                "a reply of {} bytes must fill any socket, not {other:?}",
                reply.len()
            ),
        }
        // A partial send may be transient. The socket is full only when it accepts nothing.
        if matches!(
            kernel.send(conn, &reply[from..from + 1]),
            Sent::Part { taken_bytes: 0 }
        ) {
            return kernel.send_rest(conn, reply, from);
        }
        from += 1;
    }
}

pub(crate) fn large_pending_send_arrives_intact<W: World>(mut world: W) {
    let mut kernel = world.open(Options::default());
    let (mut client, conn, _) = one_connection(&mut world, &mut kernel);
    let reply = pattern(W::FLOOD_BYTES);
    let memory_before = kernel.memory_bytes();
    flood(&mut kernel, conn, reply.clone());
    assert!(
        kernel.memory_bytes() >= memory_before + reply.len(),
        "pending sends count as memory"
    );
    let mut seen = Vec::new();
    let mut returned = false;
    poll_until(
        &mut world,
        &mut kernel,
        "the pending send completes",
        |world, kernel, event| {
            match event {
                Some(Event::SentRest {
                    conn: to,
                    bytes,
                    result,
                }) => {
                    assert_eq!((to, result), (conn, Ok(())));
                    assert_eq!(bytes.capacity(), reply.capacity());
                    assert!(
                        kernel.memory_bytes() < memory_before + reply.len() / 2,
                        "the returned buffer is no longer counted"
                    );
                    returned = true;
                }
                Some(other) => panic!("unexpected {other:?}"),
                None => {
                    for _ in 0..16 {
                        if let ReadResult::Bytes(more) = world.read(&mut client) {
                            seen.extend(more);
                        }
                    }
                }
            }
            returned && seen.len() >= reply.len()
        },
    );
    assert!(seen == reply, "the received bytes differ from those sent");
    // Direct sends work again.
    send_all(&mut kernel, conn, b"next");
    assert_eq!(
        read_exactly(&mut world, &mut kernel, &mut client, 4),
        b"next"
    );
    // An empty send completes immediately.
    kernel.send_rest(conn, Vec::with_capacity(8), 0);
    poll_until(
        &mut world,
        &mut kernel,
        "the empty send completes",
        |_, _, event| matches!(event, Some(Event::SentRest { result: Ok(()), .. })),
    );
}

pub(crate) fn paused_connections_apply_backpressure<W: World>(mut world: W) {
    let mut kernel = world.open(Options::default());
    let (mut client, conn, _) = one_connection(&mut world, &mut kernel);
    kernel.pause_receive(conn);
    let sent = pattern(W::FLOOD_BYTES);
    let mut written = 0;
    let mut received = Vec::new();
    let mut stalled = 0;
    poll_until(
        &mut world,
        &mut kernel,
        "the client stalls",
        |world, kernel, event| {
            match event {
                Some(Event::Received { buffer, .. }) => received.extend(take(kernel, buffer)),
                Some(other) => panic!("unexpected {other:?}"),
                None => {
                    let taken = world.write(&mut client, &sent[written..]);
                    written += taken;
                    stalled = if taken == 0 { stalled + 1 } else { 0 };
                }
            }
            stalled > 20
        },
    );
    assert!(
        written < sent.len(),
        "a paused connection accepted all the data"
    );
    let received_paused = received.len();
    assert!(received_paused < sent.len() / 2);
    kernel.resume_receive(conn);
    poll_until(
        &mut world,
        &mut kernel,
        "all data arrives",
        |world, kernel, event| {
            match event {
                Some(Event::Received { buffer, .. }) => received.extend(take(kernel, buffer)),
                Some(other) => panic!("unexpected {other:?}"),
                None => {
                    if written < sent.len() {
                        written += world.write(&mut client, &sent[written..]);
                    }
                }
            }
            received.len() == sent.len()
        },
    );
    assert!(
        received == sent,
        "the received bytes differ from those sent"
    );
    // Toggling within one iteration leaves receiving enabled.
    kernel.pause_receive(conn);
    kernel.resume_receive(conn);
    kernel.pause_receive(conn);
    kernel.resume_receive(conn);
    assert_eq!(world.write(&mut client, b"again"), 5);
    let mut again = Vec::new();
    poll_until(
        &mut world,
        &mut kernel,
        "receives again",
        |_, kernel, event| {
            if let Some(Event::Received { buffer, .. }) = event {
                again.extend(take(kernel, buffer));
            }
            again == b"again"
        },
    );
}

pub(crate) fn close_returns_the_pending_buffer<W: World>(mut world: W) {
    let mut kernel = world.open(Options::default());
    let (mut client, conn, _) = one_connection(&mut world, &mut kernel);
    let memory_before = kernel.memory_bytes();
    flood(&mut kernel, conn, pattern(W::FLOOD_BYTES));
    let mut events = Vec::new();
    kernel.turn(Wait::Poll, &mut events).unwrap();
    assert!(events.is_empty(), "unexpected {events:?}");
    kernel.close(conn);
    poll_until(
        &mut world,
        &mut kernel,
        "the buffer is returned",
        |_, _, event| match event {
            Some(Event::SentRest {
                conn: of,
                bytes,
                result,
            }) => {
                assert_eq!(of, conn);
                assert!(bytes.capacity() >= W::FLOOD_BYTES);
                assert!(result.is_err());
                true
            }
            Some(other) => panic!("unexpected {other:?}"),
            None => false,
        },
    );
    assert!(
        kernel.memory_bytes() < memory_before + 4096,
        "the returned buffer is no longer counted"
    );
    // Data that the socket already accepted still arrives, followed by EOF.
    let mut seen = 0;
    poll_until(
        &mut world,
        &mut kernel,
        "the client sees the end",
        |world, _, event| {
            assert!(event.is_none(), "unexpected {event:?}");
            loop {
                match world.read(&mut client) {
                    ReadResult::Bytes(more) => seen += more.len(),
                    ReadResult::Nothing => return false,
                    ReadResult::End => return true,
                }
            }
        },
    );
    assert!(seen < W::FLOOD_BYTES);
    // A send on a stale ID returns its buffer immediately.
    kernel.send_rest(conn, vec![1, 2, 3], 1);
    poll_until(
        &mut world,
        &mut kernel,
        "the late buffer is returned",
        |_, _, event| {
            matches!(
                event,
                Some(Event::SentRest { bytes, result: Err(_), .. }) if bytes.capacity() >= 3
            )
        },
    );
}

pub(crate) fn close_disconnects_peer_and_invalidates_id<W: World>(mut world: W) {
    let mut kernel = world.open(Options::default());
    let (mut client, conn, listener) = one_connection(&mut world, &mut kernel);
    send_all(&mut kernel, conn, b"bye");
    kernel.close(conn);
    kernel.close(conn);
    assert_eq!(kernel.send(conn, b"late"), Sent::Gone);
    kernel.pause_receive(conn);
    kernel.resume_receive(conn);
    assert_eq!(kernel.peer_addr(conn), None);
    assert_eq!(kernel.descriptor(conn), -1);
    let mut seen = Vec::new();
    poll_until(
        &mut world,
        &mut kernel,
        "the client sees the end",
        |world, _, event| {
            assert!(event.is_none(), "unexpected {event:?}");
            match world.read(&mut client) {
                ReadResult::Bytes(more) => seen.extend(more),
                ReadResult::Nothing => {}
                ReadResult::End => return true,
            }
            false
        },
    );
    assert_eq!(seen, b"bye");
    // The index may be reused, but the ID is not.
    let to = kernel.listener_addr(listener).unwrap();
    let _second = world.connect(to);
    poll_until(
        &mut world,
        &mut kernel,
        "accept again",
        |_, _, event| match event {
            Some(Event::Accepted { conn: new, .. }) => {
                assert_ne!(new, conn);
                true
            }
            Some(other) => panic!("unexpected {other:?}"),
            None => false,
        },
    );
    assert_eq!(kernel.send(conn, b"late"), Sent::Gone);
}

pub(crate) fn half_closed_peers_get_their_reply<W: World>(mut world: W) {
    let mut kernel = world.open(Options::default());
    let (mut client, conn, _) = one_connection(&mut world, &mut kernel);
    assert_eq!(world.write(&mut client, b"last words"), 10);
    world.shutdown_write(&mut client);
    let mut received = Vec::new();
    let mut ends = 0;
    poll_until(
        &mut world,
        &mut kernel,
        "the end arrives",
        |_, kernel, event| {
            match event {
                Some(Event::Received { buffer, .. }) => {
                    assert_eq!(ends, 0, "bytes after the end");
                    received.extend(take(kernel, buffer));
                }
                Some(Event::Ended { conn: of, error }) => {
                    assert_eq!((of, error), (conn, None));
                    ends += 1;
                }
                Some(other) => panic!("unexpected {other:?}"),
                None => {}
            }
            ends > 0
        },
    );
    assert_eq!(received, b"last words");
    send_all(&mut kernel, conn, b"answer");
    // `Ended` is reported once, even if the worker resumes receiving.
    kernel.resume_receive(conn);
    assert_eq!(
        read_exactly(&mut world, &mut kernel, &mut client, 6),
        b"answer"
    );
    kernel.close(conn);
    poll_until(&mut world, &mut kernel, "closed", |world, _, event| {
        assert!(event.is_none(), "unexpected {event:?}");
        world.read(&mut client) == ReadResult::End
    });
}

pub(crate) fn many_connections<W: World>(mut world: W) {
    const CLIENTS: usize = 200;
    let mut kernel = world.open(Options {
        // Fewer buffers than concurrently sending connections.
        receive_buffers: 16,
        receive_buffer_bytes: 4096,
        ..Options::default()
    });
    let at = world.address();
    let listener = kernel.listen(&Listen::Tcp(at)).unwrap();
    let to = kernel.listener_addr(listener).unwrap();
    // Three generations over the same slots.
    for round in 0..3 {
        let mut clients: Vec<_> = (0..CLIENTS).map(|_| world.connect(to)).collect();
        let mut requests: HashMap<ConnId, Vec<u8>> = HashMap::new();
        let mut replies = vec![Vec::new(); CLIENTS];
        let mut written = vec![0; CLIENTS];
        let message = |client: usize| format!("client {client} in round {round};").into_bytes();
        poll_until(
            &mut world,
            &mut kernel,
            "every client gets its reply",
            |world, kernel, event| {
                match event {
                    Some(Event::Accepted { conn, .. }) => {
                        assert!(requests.insert(conn, Vec::new()).is_none())
                    }
                    Some(Event::Received { conn, buffer }) => {
                        let bytes = take(kernel, buffer);
                        send_all(kernel, conn, &bytes);
                        requests
                            .get_mut(&conn)
                            .expect("Accepted precedes Received")
                            .extend(bytes);
                    }
                    Some(other) => panic!("unexpected {other:?}"),
                    None => {
                        for (at, client) in clients.iter_mut().enumerate() {
                            let message = message(at);
                            if written[at] < message.len() {
                                written[at] += world.write(client, &message[written[at]..]);
                            }
                            if let ReadResult::Bytes(more) = world.read(client) {
                                replies[at].extend(more);
                            }
                        }
                    }
                }
                replies
                    .iter()
                    .enumerate()
                    .all(|(at, reply)| reply.len() == message(at).len())
            },
        );
        for (at, reply) in replies.iter().enumerate() {
            assert_eq!(*reply, message(at));
        }
        assert_eq!(requests.len(), CLIENTS);
        let indices: Vec<u32> = requests.keys().map(|conn| conn.index).collect();
        assert!(
            indices.iter().all(|index| (*index as usize) < 2 * CLIENTS),
            "indices stay dense"
        );
        clients
            .drain(..)
            .for_each(|client| world.disconnect(client));
        let mut ended = 0;
        poll_until(
            &mut world,
            &mut kernel,
            "every connection ends",
            |_, kernel, event| {
                if let Some(Event::Ended { conn, .. }) = event {
                    kernel.close(conn);
                    ended += 1;
                }
                ended == CLIENTS
            },
        );
    }
}

pub(crate) fn empty_pool_stops_receiving_until_release<W: World>(mut world: W) {
    const BUFFERS: u16 = 4;
    let mut kernel = world.open(Options {
        receive_buffers: BUFFERS,
        receive_buffer_bytes: 1024,
        ..Options::default()
    });
    let (mut client, _, listener) = one_connection(&mut world, &mut kernel);
    let to = kernel.listener_addr(listener).unwrap();
    let mut second = world.connect(to);
    let sent = pattern(64 * 1024);
    let mut written = 0;
    let mut second_written = 0;
    let mut held = Vec::new();
    let mut quiet = 0;
    poll_until(
        &mut world,
        &mut kernel,
        "the pool is empty",
        |world, kernel, event| {
            match event {
                Some(Event::Received { conn, buffer }) => {
                    quiet = 0;
                    assert!(kernel.bytes(buffer).len() <= 1024);
                    held.push((conn, buffer));
                }
                Some(Event::Accepted { .. }) => {}
                Some(other) => panic!("unexpected {other:?}"),
                None => {
                    quiet += 1;
                    written += world.write(&mut client, &sent[written..]);
                    if second_written < 6 {
                        second_written += world.write(&mut second, &b"second"[second_written..]);
                    }
                }
            }
            held.len() == usize::from(BUFFERS) && quiet > 20
        },
    );
    // From here on, buffers are released immediately, and all data arrives in order.
    let mut received: HashMap<ConnId, Vec<u8>> = HashMap::new();
    for (conn, buffer) in held {
        received
            .entry(conn)
            .or_default()
            .extend(take(&mut kernel, buffer));
    }
    poll_until(
        &mut world,
        &mut kernel,
        "all data arrives",
        |world, kernel, event| {
            match event {
                Some(Event::Received { conn, buffer }) => received
                    .entry(conn)
                    .or_default()
                    .extend(take(kernel, buffer)),
                Some(Event::Accepted { .. }) => {}
                Some(other) => panic!("unexpected {other:?}"),
                None => {
                    if written < sent.len() {
                        written += world.write(&mut client, &sent[written..]);
                    }
                    if second_written < 6 {
                        second_written += world.write(&mut second, &b"second"[second_written..]);
                    }
                }
            }
            received.values().map(Vec::len).sum::<usize>() == sent.len() + 6
        },
    );
    let mut streams: Vec<_> = received.into_values().collect();
    streams.sort_by_key(Vec::len);
    assert!(streams[0] == b"second" && streams[1] == sent);
}

pub(crate) fn one_busy_connection_does_not_grow_the_pool<W: World>(mut world: W) {
    let mut kernel = world.open(Options {
        receive_buffer_bytes: 256,
        ..Options::default()
    });
    let (mut client, _, _) = one_connection(&mut world, &mut kernel);
    let sent = pattern(256 * 1024);
    let memory_before = kernel.memory_bytes();
    let mut written = 0;
    let mut received = Vec::new();
    poll_until(
        &mut world,
        &mut kernel,
        "everything arrives",
        |world, kernel, event| {
            match event {
                Some(Event::Received { buffer, .. }) => received.extend(take(kernel, buffer)),
                Some(other) => panic!("unexpected {other:?}"),
                // A short first read switches the connection to multishot receive, which can use up
                // the buffers.
                None => {
                    written += world.write(
                        &mut client,
                        &sent[written..if received.is_empty() { 1 } else { sent.len() }],
                    )
                }
            }
            received.len() == sent.len()
        },
    );
    assert!(
        received == sent,
        "the received bytes differ from those sent"
    );
    let grown = kernel.memory_bytes().saturating_sub(memory_before);
    assert!(grown < 64 * 256, "the backend grew by {grown} bytes");
}

pub(crate) fn wakes_arrive<W: World>(mut world: W) {
    let mut sleeper = world.open(Options::default());
    let mut other = world.open(Options::default());
    let waker = sleeper.waker();
    let wait_for_wake = |world: &mut W, kernel: &mut W::Kernel| {
        poll_until(world, kernel, "woken", |_, _, event| match event {
            Some(Event::Woken) => true,
            Some(other) => panic!("unexpected {other:?}"),
            None => false,
        });
    };
    for _ in 0..3 {
        // From any thread.
        std::thread::scope(|scope| {
            scope.spawn(|| waker.wake());
        });
        wait_for_wake(&mut world, &mut sleeper);
        // From another worker. The wakeup is submitted in that worker's next iteration.
        other.wake(&waker);
        other.turn(Wait::Poll, &mut Vec::new()).unwrap();
        wait_for_wake(&mut world, &mut sleeper);
        // From itself.
        sleeper.wake(&waker);
        wait_for_wake(&mut world, &mut sleeper);
    }
    // A burst larger than any queue between the two yields at least one event, and finitely many.
    for _ in 0..10_000 {
        waker.wake();
    }
    wait_for_wake(&mut world, &mut sleeper);
    for _ in 0..10_000 {
        other.wake(&waker);
    }
    let mut events = Vec::new();
    other.turn(Wait::Poll, &mut events).unwrap();
    assert!(events.is_empty(), "unexpected {events:?}");
    wait_for_wake(&mut world, &mut sleeper);
    let mut quiet_iterations = 0;
    for _ in 0..crate::world::ITERATIONS_MAX {
        sleeper.turn(Wait::Poll, &mut events).unwrap();
        quiet_iterations = if events.is_empty() {
            quiet_iterations + 1
        } else {
            0
        };
        events.clear();
        if quiet_iterations > 10 {
            break;
        }
        world.advance_time();
    }
    assert!(quiet_iterations > 10, "wakeups did not stop");
    // Waking a dropped backend is harmless.
    drop(sleeper);
    waker.wake();
    other.wake(&waker);
    other.turn(Wait::Poll, &mut Vec::new()).unwrap();
}

pub(crate) fn peer_disconnect_ends_connection_and_fails_sends<W: World>(mut world: W) {
    let mut kernel = world.open(Options::default());
    let (client, conn, listener) = one_connection(&mut world, &mut kernel);
    // The client closes with unread data while a send is pending, which resets the connection.
    flood(&mut kernel, conn, pattern(W::FLOOD_BYTES));
    world.disconnect(client);
    let mut returned = None;
    let mut ended = false;
    poll_until(
        &mut world,
        &mut kernel,
        "SentRest and Ended",
        |_, _, event| {
            match event {
                Some(Event::SentRest { result, .. }) => returned = Some(result),
                Some(Event::Ended { .. }) => ended = true,
                Some(other) => panic!("unexpected {other:?}"),
                None => {}
            }
            returned.is_some() && ended
        },
    );
    assert!(returned.is_some_and(|result| result.is_err()));
    poll_until(
        &mut world,
        &mut kernel,
        "sending fails",
        |_, kernel, event| {
            assert!(event.is_none(), "unexpected {event:?}");
            kernel.send(conn, b"anyone?") == Sent::Gone
        },
    );
    kernel.close(conn);
    // A paused connection whose peer disconnected must not cause a busy loop, and ends when
    // resumed.
    let to = kernel.listener_addr(listener).unwrap();
    let client = world.connect(to);
    let mut paused = None;
    poll_until(&mut world, &mut kernel, "accept", |_, kernel, event| {
        if let Some(Event::Accepted { conn, .. }) = event {
            kernel.pause_receive(conn);
            paused = Some(conn);
        }
        paused.is_some()
    });
    let paused = paused.unwrap();
    let mut events = Vec::new();
    for _ in 0..3 {
        kernel.turn(Wait::Poll, &mut events).unwrap();
        world.advance_time();
    }
    send_all(&mut kernel, paused, &[0; 10_000]);
    world.disconnect(client);
    for _ in 0..20 {
        kernel.turn(Wait::Poll, &mut events).unwrap();
        world.advance_time();
    }
    assert!(events.len() <= 1, "repeated events: {events:?}");
    let mut ended = events
        .iter()
        .any(|event| matches!(event, Event::Ended { .. }));
    kernel.resume_receive(paused);
    poll_until(
        &mut world,
        &mut kernel,
        "ended when resumed",
        |_, _, event| {
            ended |= matches!(event, Some(Event::Ended { conn, .. }) if conn == paused);
            ended
        },
    );
    kernel.close(paused);
}

pub(crate) fn stops_listening_and_keeps_connections<W: World>(mut world: W) {
    let mut kernel = world.open(Options::default());
    let (mut client, conn, listener) = one_connection(&mut world, &mut kernel);
    let at = kernel.listener_addr(listener).unwrap();
    kernel.stop_listening();
    kernel.stop_listening();
    let mut events = Vec::new();
    for _ in 0..5 {
        kernel.turn(Wait::Poll, &mut events).unwrap();
        world.advance_time();
    }
    assert!(events.is_empty(), "unexpected {events:?}");
    send_all(&mut kernel, conn, b"still here");
    assert_eq!(
        read_exactly(&mut world, &mut kernel, &mut client, 10),
        b"still here"
    );
    // The port is free again, for this backend and others.
    let mut other = world.open(Options::default());
    let listener = other.listen(&Listen::Tcp(at)).unwrap();
    assert_eq!(other.listener_addr(listener), Some(at));
    let _client = world.connect(at);
    poll_until(
        &mut world,
        &mut other,
        "accepted by the other",
        |_, _, event| matches!(event, Some(Event::Accepted { .. })),
    );
}

pub(crate) fn events_per_iteration_are_bounded<W: World>(mut world: W) {
    let mut kernel = world.open(Options {
        events_per_turn_max: 8,
        ..Options::default()
    });
    let at = world.address();
    let listener = kernel.listen(&Listen::Tcp(at)).unwrap();
    let to = kernel.listener_addr(listener).unwrap();
    let mut clients: Vec<_> = (0..40).map(|_| world.connect(to)).collect();
    for client in &mut clients {
        assert_eq!(world.write(client, b"hello"), 5);
    }
    let mut accepted = 0;
    let mut received_bytes = HashMap::new();
    let mut events = Vec::new();
    for _ in 0..crate::world::ITERATIONS_MAX {
        kernel
            .turn(
                Wait::AtMost(std::time::Duration::from_millis(2)),
                &mut events,
            )
            .unwrap();
        assert!(
            events.len() <= 8,
            "{} events in one iteration",
            events.len()
        );
        for event in events.drain(..) {
            match event {
                Event::Accepted { .. } => accepted += 1,
                Event::Received { conn, buffer } => {
                    *received_bytes.entry(conn).or_insert(0) += take(&mut kernel, buffer).len()
                }
                other => panic!("unexpected {other:?}"),
            }
        }
        if accepted == 40
            && received_bytes.len() == 40
            && received_bytes.values().all(|bytes| *bytes == 5)
        {
            return;
        }
        world.advance_time();
    }
    panic!(
        "stuck: {accepted} accepted, {} received from",
        received_bytes.len()
    );
}
