//! The stream's state machines without any I/O, and seeded fuzzing of the lanes' messages.

use super::subscribers::Outgoing;
use super::wire::{LaneHello, Offer, PayloadHeader, Subscribe, Subscribed, Trailer, split};
use super::{Stream, lock};
use crate::encoding::Encoding;
use crate::peer::tests::mutations;
use crate::{
    BarrierScope, CoreInput, MemberId, Payload, StreamInput, StreamPayload, StreamPosition,
    StreamSettings,
};
use shards::wal::Lsn;

const FOLLOWER: MemberId = MemberId(2);
const TICKET: u64 = 7;
const TERM: u64 = 3;

fn stream(core_count: u16, bytes_max: usize) -> (Stream, Vec<flume::Receiver<CoreInput>>) {
    let (queues, inputs) = (0..core_count).map(|_| flume::unbounded()).unzip();
    let stream = Stream::new(queues);
    let share = 256 / core_count;
    stream.configure(StreamSettings {
        partitions: (0..core_count)
            .map(|core| core * share..(core + 1) * share)
            .collect(),
        backlog_bytes: bytes_max,
        lag_bytes_max: bytes_max,
    });
    (stream, inputs)
}

/// A leader of eight cores, of which the first six have two lanes.
fn leader(bytes_max: usize) -> Stream {
    let (stream, _) = stream(8, bytes_max);
    stream.begin_history(TERM);
    stream.begin_term(TERM);
    stream
}

fn payload(core: u16, bytes: usize) -> Payload {
    Payload {
        core,
        slots: core * 2048..(core + 1) * 2048,
        first_lsn: Lsn(1),
        last_lsn: Lsn(1),
        clock_ms: 0,
        bytes: vec![0; bytes],
    }
}

fn subscribe(source: &Stream, position: Option<StreamPosition>) -> Subscribed {
    let request = Subscribe {
        term: TERM,
        is_elected: false,
        position,
    };
    source.subscribe(FOLLOWER, &request, TICKET)
}

fn accepted(answer: Subscribed) -> Offer {
    match answer {
        Subscribed::Accepted(offer) => offer,
        other => panic!("{other:?}"),
    }
}

/// What a lane would send.
fn drain(source: &Stream, lane: usize) -> Vec<StreamPayload> {
    let queue = lock(&source.state).subscribers.claim(TICKET, lane).unwrap();
    let copy = |outgoing| match outgoing {
        Outgoing::Payload(queued) => {
            let bytes = queued.payload.payload.bytes.clone();
            Some(PayloadHeader::of(&queued.payload).with(bytes))
        }
        Outgoing::AckWanted(_) => None,
    };
    queue.try_iter().filter_map(copy).collect()
}

/// The leader's cores in this core's part of each cut.
fn cuts(inputs: &flume::Receiver<CoreInput>) -> Vec<Vec<u16>> {
    let cut = |input| match input {
        CoreInput::Stream(StreamInput::Cut { payloads, .. }) => {
            Some(payloads.iter().map(|each| each.payload.core).collect())
        }
        _ => None,
    };
    inputs.try_iter().filter_map(cut).collect()
}

#[test]
fn lanes_may_overtake_each_other_but_cuts_arrive_whole_and_in_order() {
    let source = leader(1 << 20);
    let offer = accepted(subscribe(&source, None));
    let scope = BarrierScope {
        number: 1,
        core_count: 2,
        has_all_peers: true,
    };
    source.append(TERM, payload(0, 10), 1);
    source.append(TERM, payload(1, 10), 0);
    source.append(TERM, payload(5, 10), 1);
    source.reach_barrier(0, TERM, 1, scope);
    assert_eq!(source.position().sequence, 1, "two parts wait");
    source.reach_barrier(5, TERM, 1, scope);
    source.append(TERM, payload(4, 10), 0);

    let (follower, inputs) = stream(2, 1 << 20);
    follower.start_receiving(TERM, offer).unwrap();
    for each in drain(&source, 1) {
        assert_eq!(follower.receive(TICKET, 1, each), Ok(Vec::new()));
    }
    for each in drain(&source, 0) {
        follower.receive(TICKET, 0, each).unwrap();
    }
    assert_eq!(cuts(&inputs[0]), [vec![1], vec![0], vec![]]);
    assert_eq!(cuts(&inputs[1]), [vec![], vec![5], vec![4]]);
    assert_eq!(follower.position(), source.position());
    follower.note_applied(0, 3);
    follower.note_applied(1, 1);
    assert_eq!(follower.holding().applied, 1, "core 1 has applied one cut");
    follower.note_applied(1, 2);
    assert_eq!(follower.holding().applied, 4);
}

#[test]
fn only_a_retained_prefix_resumes() {
    let source = leader(3500);
    let mut positions = vec![source.position()];
    for _ in 0..5 {
        source.append(TERM, payload(0, 1000), 0);
        positions.push(source.position());
    }
    let resumes = |position| matches!(subscribe(&source, Some(position)), Subscribed::Accepted(_));
    let resumable: Vec<bool> = positions.iter().copied().map(resumes).collect();
    assert_eq!(resumable, [false, false, true, true, true, true]);
    let end = source.position();
    assert!(!resumes(StreamPosition { term: 2, ..end }), "diverged");
    assert!(!resumes(StreamPosition { sequence: 6, ..end }), "ahead");
    assert!(resumes(positions[3]));
    let missed: Vec<u64> = drain(&source, 0).iter().map(|each| each.sequence).collect();
    assert_eq!(missed, [4, 5]);
}

#[test]
fn a_slow_member_is_dropped_but_one_large_value_drops_none() {
    let source = leader(10_000);
    accepted(subscribe(&source, None));
    let is_subscribed = || {
        lock(&source.state)
            .subscribers
            .subscription(TICKET)
            .is_some()
    };
    source.append(TERM, payload(0, 1 << 20), 0);
    assert!(is_subscribed());
    (0..8).for_each(|_| source.append(TERM, payload(0, 1000), 0));
    assert!(!is_subscribed());
}

#[test]
fn a_fence_ends_the_stream_of_an_older_term() {
    let source = leader(1 << 20);
    let offer = accepted(subscribe(&source, None));
    source.append(TERM, payload(0, 10), 0);
    let (follower, _inputs) = stream(1, 1 << 20);
    follower.start_receiving(TERM, offer).unwrap();
    follower.fence(TERM + 1);
    let late = drain(&source, 0).remove(0);
    assert!(follower.receive(TICKET, 0, late).is_err());
    assert!(follower.start_receiving(TERM, offer).is_err());
}

#[test]
fn altered_messages_are_refused_or_harmless() {
    let source = leader(1 << 20);
    let offer = accepted(subscribe(&source, None));
    source.append(TERM, payload(0, 10), 0);
    let sent = drain(&source, 0).remove(0);
    let frame = Trailer::Payload(PayloadHeader::of(&sent)).encode(sent.payload.bytes.clone());
    let mut accepted_count = 0;
    for bytes in mutations(&frame) {
        let _ = (LaneHello::decode(&bytes), Subscribed::decode(&bytes));
        if let Ok((bytes, Trailer::Payload(header))) = split(bytes) {
            let (follower, _inputs) = stream(2, 1 << 20);
            follower.start_receiving(TERM, offer).unwrap();
            let received = follower.receive(TICKET, 0, header.with(bytes));
            assert!(follower.position().sequence <= 1);
            accepted_count += usize::from(received.is_ok());
        }
    }
    assert!((100..3900).contains(&accepted_count), "{accepted_count}");
}
