//! Tests for merging the cores' writes into one stream, and for the coordinator's messages.

use super::*;
use crate::psync::replica::LinkUpdate;
use netio::ConnId;

const LIMITS: Limits = Limits {
    backlog_bytes: 1000,
    backlog_ttl_s: 60,
    ping_s: 10,
    waiting_bytes_max: 500,
};

fn coordinator(cores: u16) -> Coordinator {
    Coordinator::new(cores, "off".to_owned(), MonotonicNs(0), LIMITS)
}

fn replica(index: u32) -> ReplicaId {
    ReplicaId {
        rdb: crate::psync::primary::RdbContents::WithoutFieldTtls,
        home: CoreId(0),
        conn: ConnId {
            index,
            generation: 0,
        },
    }
}

fn sync_request(index: u32, known: Option<(&str, u64)>) -> SyncRequest {
    SyncRequest {
        id: replica(index),
        address: String::new(),
        port: 0,
        keys_only: false,
        no_keys: false,
        no_libraries: false,
        reads_notes: false,
        is_for_node: false,
        known: known.map(|(name, offset)| (name.to_owned(), offset)),
    }
}

fn chunk(db: u16, bytes: &str) -> Chunk {
    Chunk {
        first: Db(db),
        last: Db(db),
        bytes: bytes.as_bytes().to_vec(),
    }
}

fn writes(db: u16, bytes: &str) -> Vec<Piece> {
    vec![Piece::Commands(chunk(db, bytes))]
}

/// A chunk of commands that have no arguments.
fn commands(db: u16, names: &[&str]) -> Chunk {
    let mut chunk = chunk(db, "");
    for name in names {
        put_array(&[name.as_bytes()], &mut chunk.bytes);
    }
    chunk
}

fn run(coordinator: &mut Coordinator, core: u16, names: &[&str]) {
    coordinator.on_pieces(CoreId(core), vec![Piece::Commands(commands(0, names))]);
}

fn everywhere(number: u64, swaps: bool) -> Vec<Piece> {
    vec![Piece::Everywhere {
        joint: Some(TxnId {
            core: CoreId(0),
            number,
        }),
        swaps,
        chunk: commands(0, &["ALL"]),
    }]
}

/// Returns a summary of the control messages, and replica 1's stream.
fn drain(coordinator: &mut Coordinator) -> (String, String) {
    let mut arguments = Vec::new();
    let mut stream = Vec::new();
    for core in 0..coordinator.core_count {
        while let Some(message) = coordinator.next(CoreId(core)) {
            match message {
                Message::Prepare(number) => arguments.push(format!("{core}:prepare{number}")),
                Message::Cancel(number) => arguments.push(format!("{core}:cancel{number}")),
                Message::Off => arguments.push(format!("{core}:off")),
                Message::Begin { conn, id, offset } => {
                    arguments.push(format!("begin{}:{id}@{offset}", conn.index))
                }
                Message::Continue { conn, chunks, .. } => {
                    arguments.push(format!(
                        "continue{}:{}",
                        conn.index,
                        String::from_utf8_lossy(&chunks.concat())
                    ));
                }
                Message::Stream { conn, bytes } if conn.index == 1 => {
                    stream.extend_from_slice(&bytes)
                }
                Message::Stream { .. } => {}
                Message::Drop { conn, .. } => arguments.push(format!("drop{}", conn.index)),
                Message::Reached {
                    replicas,
                    is_enough,
                    ..
                } => arguments.push(format!(
                    "{core}:reached{replicas}{}",
                    if is_enough { "!" } else { "" }
                )),
                Message::Record => arguments.push(format!("{core}:record")),
                Message::Drain(_) => arguments.push(format!("{core}:drain")),
                Message::Promoted => arguments.push(format!("{core}:promoted")),
                other => panic!("unexpected message from the coordinator: {other:?}"),
            }
        }
    }
    let stream = String::from_utf8(stream)
        .expect("text")
        .replace("*2\r\n$6\r\nSELECT\r\n$1\r\n", "@")
        .replace("\r\n", " ");
    let is_header = |word: &&str| word.starts_with(['*', '$']) && word.len() > 2;
    let stream = stream
        .split_inclusive(' ')
        .filter(|word| !is_header(word))
        .collect();
    (arguments.join(" "), stream)
}

/// A coordinator with replica 1 online.
fn with_online_replica(cores: u16) -> Coordinator {
    let mut coordinator = coordinator(cores);
    coordinator.on_sync_request(sync_request(1, None), "id1".to_owned());
    for core in 0..cores {
        coordinator.on_pieces(CoreId(core), vec![Piece::Prepared(1)]);
    }
    for core in 0..cores {
        coordinator.on_pieces(CoreId(core), vec![Piece::Cut(1), Piece::Walked(1)]);
    }
    coordinator.take_events();
    coordinator.on_ack(replica(1), 0);
    drain(&mut coordinator);
    coordinator
}

#[test]
fn stream_starts_at_the_cut() {
    let mut coordinator = coordinator(2);
    run(&mut coordinator, 0, &["nobody"]);
    coordinator.on_sync_request(sync_request(1, None), "id1".to_owned());
    assert_eq!(drain(&mut coordinator).0, "0:prepare1 1:prepare1");
    coordinator.on_pieces(CoreId(0), vec![Piece::Prepared(1)]);
    assert!(coordinator.take_events().is_empty());
    coordinator.on_pieces(CoreId(1), vec![Piece::Prepared(1)]);
    std::assert_matches!(coordinator.take_events()[..], [Event::Cut(_)]);
    coordinator.on_pieces(
        CoreId(0),
        vec![Piece::Cut(1), Piece::Commands(commands(3, &["db3"]))],
    );
    run(&mut coordinator, 1, &["early"]);
    coordinator.on_pieces(
        CoreId(1),
        vec![Piece::Cut(1), Piece::Commands(commands(0, &["late"]))],
    );
    // `SELECT 0` and 15 bytes precede the replica's start offset.
    assert_eq!(drain(&mut coordinator).0, "begin1:id1@38");
    assert_eq!(fenced(&mut coordinator), "MULTI @0 late @3 db3 EXEC ");
    // The next replica waits until every core has finished its scan.
    coordinator.on_sync_request(sync_request(2, None), "id2".to_owned());
    coordinator.on_pieces(CoreId(0), vec![Piece::Walked(1)]);
    assert_eq!(drain(&mut coordinator).0, "");
    coordinator.on_pieces(CoreId(1), vec![Piece::Walked(1)]);
    assert_eq!(drain(&mut coordinator).0, "0:prepare2 1:prepare2");
    assert_eq!(
        coordinator.status().id,
        "id1",
        "the second replica joins the existing stream"
    );
}

/// A part of a write on cores 0 and 1.
fn part(number: u64, names: &[&str]) -> Piece {
    Piece::Part(
        TxnId {
            core: CoreId(0),
            number,
        },
        [CoreId(0), CoreId(1)].into_iter().collect(),
        commands(0, names),
    )
}

/// Runs the fence that is due next.
fn fence(coordinator: &mut Coordinator) {
    coordinator.poll(
        coordinator
            .now
            .max(coordinator.fence_due().expect("a fence is due")),
    );
    assert!(coordinator.begin_fence());
    for core in 0..coordinator.core_count {
        coordinator.on_pieces(CoreId(core), vec![Piece::Fenced]);
    }
    coordinator.poll(coordinator.now);
}

/// What replica 1 gets with the next fence.
fn fenced(coordinator: &mut Coordinator) -> String {
    fence(coordinator);
    drain(coordinator).1
}

#[test]
fn the_writes_of_several_cores_between_two_fences_form_one_transaction() {
    let mut coordinator = with_online_replica(2);
    run(&mut coordinator, 1, &["flag"]);
    coordinator.poll(MonotonicNs(5_000_000));
    assert_eq!(drain(&mut coordinator).1, "");
    let offset = coordinator.status().offset;
    assert!(offset > 0, "a replica that lacks the write is behind");
    assert!(coordinator.begin_fence());
    coordinator.on_pieces(CoreId(1), vec![Piece::Fenced]);
    run(&mut coordinator, 1, &["later", "last"]);
    run(&mut coordinator, 0, &["data"]);
    assert_eq!(coordinator.fence_due(), None, "one is in flight");
    coordinator.on_pieces(CoreId(0), vec![Piece::Fenced]);
    coordinator.poll(MonotonicNs(5_000_001));
    assert_eq!(drain(&mut coordinator).1, "MULTI @0 flag data EXEC ");

    assert_eq!(coordinator.fence_due(), Some(MonotonicNs(6_000_000)));
    let offset = coordinator.status().offset;
    assert_eq!(fenced(&mut coordinator), "later last ");
    assert_eq!(coordinator.status().offset, offset);
    assert!(!coordinator.has_work());

    run(&mut coordinator, 0, &["a", "MULTI", "b", "c", "EXEC"]);
    assert_eq!(fenced(&mut coordinator), "MULTI a b c EXEC ");
}

#[test]
fn a_command_that_older_replicas_reject_divides_no_write() {
    let mut coordinator = with_online_replica(2);
    let first = part(1, &["MULTI", "a", "EXEC", "HPEXPIREAT"]);
    coordinator.on_pieces(CoreId(0), vec![first, part(2, &[])]);
    coordinator.on_pieces(CoreId(1), vec![part(1, &["b"]), part(2, &[])]);
    run(&mut coordinator, 1, &["c"]);
    assert_eq!(
        fenced(&mut coordinator),
        "MULTI @0 a b EXEC HPEXPIREAT MULTI c EXEC "
    );
}

#[test]
fn a_command_of_a_module_shares_only_its_own_transaction() {
    let mut coordinator = with_online_replica(2);
    run(&mut coordinator, 0, &["a", "BF.ADD", "b"]);
    run(&mut coordinator, 1, &["MULTI", "c", "JSON.SET", "EXEC"]);
    coordinator.on_pieces(CoreId(0), vec![part(1, &["MULTI", "JSON.DEL", "EXEC"])]);
    coordinator.on_pieces(CoreId(1), vec![part(1, &["d"])]);
    run(&mut coordinator, 1, &["e"]);
    assert_eq!(
        fenced(&mut coordinator),
        "MULTI @0 a EXEC BF.ADD MULTI b EXEC MULTI c JSON.SET EXEC \
         MULTI JSON.DEL d EXEC MULTI e EXEC "
    );
}

#[test]
fn writes_that_ran_in_opposite_orders_are_appended_together() {
    let mut coordinator = with_online_replica(2);
    coordinator.on_pieces(
        CoreId(0),
        vec![part(1, &["a"]), part(2, &["b"]), part(3, &["e"])],
    );
    coordinator.on_pieces(CoreId(1), vec![part(2, &["c"])]);
    assert!(coordinator.interval.is_empty());
    coordinator.on_pieces(CoreId(1), vec![part(1, &["d"]), part(3, &["f"])]);
    assert_eq!(fenced(&mut coordinator), "MULTI @0 a b c d e f EXEC ");
}

#[test]
fn keyspace_wide_command_is_a_barrier_across_cores() {
    let mut coordinator = with_online_replica(3);
    run(&mut coordinator, 1, &["1before"]);
    coordinator.on_pieces(CoreId(1), everywhere(1, false));
    run(&mut coordinator, 1, &["1after"]);
    coordinator.on_pieces(CoreId(1), everywhere(2, false));
    run(&mut coordinator, 0, &["0before"]);
    coordinator.on_pieces(CoreId(0), everywhere(1, false));
    run(&mut coordinator, 2, &["2before"]);
    coordinator.on_pieces(CoreId(2), everywhere(1, false));
    coordinator.on_pieces(CoreId(2), everywhere(2, false));
    run(&mut coordinator, 0, &["0between"]);
    coordinator.on_pieces(CoreId(0), everywhere(2, false));
    coordinator.poll(MonotonicNs(1));
    assert_eq!(
        drain(&mut coordinator).1,
        "MULTI @0 1before 0before 2before EXEC ALL MULTI 1after 0between EXEC ALL "
    );
}

#[test]
fn partial_resync_succeeds_only_within_the_backlog() {
    let mut coordinator = with_online_replica(1);
    for number in 0..10 {
        coordinator.on_pieces(CoreId(0), writes(0, &format!("number{number} ")));
        coordinator.poll(MonotonicNs(1));
    }
    let (_, stream) = drain(&mut coordinator);
    let end = coordinator.status().offset;
    coordinator.on_disconnect(replica(1));
    coordinator.on_sync_request(sync_request(1, Some(("id1", end - 12))), "id2".to_owned());
    assert_eq!(
        drain(&mut coordinator).0,
        format!("continue1:{}", &stream[stream.len() - 12..])
    );
    coordinator.on_sync_request(sync_request(2, Some(("id1", end))), "id2".to_owned());
    assert_eq!(drain(&mut coordinator).0, "continue2:");
    // A different replication ID or a future offset forces a full sync.
    coordinator.on_sync_request(sync_request(3, Some(("other", end))), "id2".to_owned());
    assert_eq!(drain(&mut coordinator).0, "0:prepare2");
    coordinator.on_sync_request(sync_request(5, Some(("id1", end + 1))), "id2".to_owned());
    assert_eq!(
        (
            drain(&mut coordinator).0.as_str(),
            coordinator.status().counts.partial_refused
        ),
        ("", 2)
    );
    for _ in 0..100 {
        coordinator.on_pieces(CoreId(0), writes(0, "more than is kept "));
        coordinator.poll(MonotonicNs(1));
        drain(&mut coordinator);
    }
    assert!(coordinator.memory_bytes() < 2 * LIMITS.backlog_bytes);
    coordinator.on_sync_request(sync_request(4, Some(("id1", end))), "id2".to_owned());
    assert_eq!(coordinator.status().counts.partial_refused, 3);
}

#[test]
fn wait_completes_when_replicas_acknowledge_earlier_writes() {
    let mut coordinator = with_online_replica(2);
    let handle = ReplyHandle {
        conn: ConnId {
            index: 9,
            generation: 0,
        },
        sequence: 0,
    };
    run(&mut coordinator, 0, &["written"]);
    coordinator.on_wait(CoreId(1), handle, 1);
    coordinator.on_ack(replica(1), 1000);
    assert_eq!(drain(&mut coordinator).0, "", "the fence is not complete");
    fence(&mut coordinator);
    assert_eq!(
        drain(&mut coordinator).0,
        "",
        "an acknowledged offset is capped at the stream's end"
    );
    coordinator.on_ack(replica(1), 1000);
    assert_eq!(drain(&mut coordinator).0, "1:reached1!");
    coordinator.on_wait(CoreId(1), handle, 2);
    run(&mut coordinator, 0, &["more"]);
    fence(&mut coordinator);
    let (arguments, stream) = drain(&mut coordinator);
    assert!(
        arguments.is_empty() && stream.ends_with("GETACK * "),
        "{arguments} {stream}"
    );
    coordinator.on_ack(replica(1), coordinator.status().offset);
    assert_eq!(drain(&mut coordinator).0, "1:reached1");
    coordinator.on_unwait(CoreId(1), handle);
    assert!(coordinator.waiters.is_empty());
}

#[test]
fn gap_drops_replicas_and_changes_the_replication_id() {
    let mut coordinator = with_online_replica(2);
    let offset = coordinator.status().offset;
    coordinator.on_pieces(CoreId(1), vec![Piece::Broken("a test")]);
    assert_eq!(drain(&mut coordinator).0, "0:off drop1 1:off");
    coordinator.on_sync_request(sync_request(1, Some(("id1", offset))), "id2".to_owned());
    assert_eq!(drain(&mut coordinator).0, "0:prepare2 1:prepare2");
    assert_eq!(coordinator.status().id, "id2");
}

#[test]
fn swapdb_aborts_a_full_sync_but_keeps_online_replicas() {
    let mut coordinator = with_online_replica(1);
    coordinator.on_sync_request(sync_request(2, None), String::new());
    coordinator.on_pieces(CoreId(0), vec![Piece::Prepared(2), Piece::Cut(2)]);
    drain(&mut coordinator);
    coordinator.on_pieces(CoreId(0), everywhere(1, true));
    coordinator.poll(MonotonicNs(1));
    let (arguments, stream) = drain(&mut coordinator);
    assert_eq!(
        (arguments.as_str(), stream.as_str()),
        ("drop2 0:cancel2", "@0 ALL ")
    );
}

#[test]
fn slow_replica_is_dropped_and_idle_backlog_expires() {
    let mut coordinator = with_online_replica(1);
    for _ in 0..4 {
        coordinator.on_pieces(CoreId(0), writes(0, &"x".repeat(150)));
        coordinator.poll(MonotonicNs(1));
    }
    assert!(drain(&mut coordinator).0.contains("drop1"));
    coordinator.round(MonotonicNs(59_000_000_000));
    assert_eq!(drain(&mut coordinator).0, "");
    coordinator.round(MonotonicNs(61_000_000_000));
    assert_eq!(drain(&mut coordinator).0, "0:off");
    assert!(!coordinator.status().is_kept);
}

#[test]
fn publications_follow_the_earlier_writes_of_all_cores_and_share_fences() {
    let mut coordinator = with_online_replica(2);
    for message in ["first ", "second "] {
        coordinator.on_publish(message.into());
    }
    assert!(coordinator.begin_fence());
    coordinator.on_publish("third ".into());
    run(&mut coordinator, 1, &["earlier"]);
    for core in 0..2 {
        coordinator.on_pieces(CoreId(core), vec![Piece::Fenced]);
    }
    coordinator.poll(MonotonicNs(1));
    assert_eq!(drain(&mut coordinator).1, "@0 earlier first second ");
    assert_eq!(fenced(&mut coordinator), "third ");
}

#[test]
fn a_promotion_continues_the_relayed_stream_without_repeating_its_writes() {
    let mut coordinator = with_online_replica(2);
    coordinator.on_link_update(LinkUpdate::Connected {
        id: "old".into(),
        offset: 1000,
    });
    coordinator.on_link_update(LinkUpdate::Received(b"relayed ".as_slice().into()));
    coordinator.promote(CoreId(1), "new".into());
    assert!(!coordinator.begin_fence(), "the cores must record first");
    assert_eq!(drain(&mut coordinator).0, "0:record 1:record");
    // The same write, as this server has recorded it for its chained replica.
    run(&mut coordinator, 1, &["applied"]);
    fence(&mut coordinator);
    assert_eq!(
        drain(&mut coordinator),
        ("1:promoted".into(), "@0 applied ".into())
    );
    assert_eq!(coordinator.previous_id(), Some(("old".into(), 1008)));

    coordinator.on_sync_request(sync_request(2, Some(("old", 1000))), String::new());
    assert_eq!(drain(&mut coordinator).0, "continue2:relayed ");
    run(&mut coordinator, 0, &["own"]);
    coordinator.on_sync_request(sync_request(3, Some(("old", 1009))), String::new());
    assert_eq!(
        drain(&mut coordinator).0,
        "0:prepare2 1:prepare2",
        "it is ahead"
    );
}

#[test]
fn a_failover_waits_for_the_last_admitted_write() {
    let mut coordinator = with_online_replica(1);
    coordinator.followers[0].address = "replica".to_owned();
    coordinator.followers[0].port = 6380;
    coordinator.begin_failover(FailoverOptions::default());
    assert_eq!(drain(&mut coordinator).0, "0:drain");
    coordinator.on_ack(replica(1), u64::MAX);
    coordinator.on_pieces(CoreId(0), writes(0, "admitted "));
    coordinator.on_drained(1);
    coordinator.poll(MonotonicNs(1));
    assert_eq!(drain(&mut coordinator).1, "@0 admitted ");
    fence(&mut coordinator);
    assert!(coordinator.take_events().is_empty());
    coordinator.on_ack(replica(1), u64::MAX);
    let events = coordinator.take_events();
    std::assert_matches!(&events[..], [Event::HandOver(to)] if to.port == 6380);
}
