//! Seeded fuzzing of the frame, message and peer list parsers.

use super::PeerError;
use super::connection::Connection;
use super::evidence::{Evidence, Location, Observation};
use super::layers::{authentication, checksum, compression, transport};
use super::message::{Append, Call, Hello, Reply, SnapshotOffer};
use crate::encoding::Encoding;
use crate::log::record::{
    Body, Command, Entry, Fragment, Membership, Position, Record, StoredSnapshot, Vote,
};
use crate::platform::Socket;
use crate::{MemberId, NodeInfo, Payload, parse_peers};
use futures_util::FutureExt;
use std::io::Cursor;
use std::sync::Arc;
use tokio::io::AsyncReadExt;

const LEADER: MemberId = MemberId(1);

fn membership() -> Membership {
    Membership {
        voters: vec![[LEADER].into()],
        nodes: [(LEADER, NodeInfo::default())].into(),
    }
}

fn append() -> Append {
    let pieces = vec![Payload {
        bytes: b"some entries".to_vec(),
        ..Payload::default()
    }];
    let fragment = Command::Fragment(Arc::new(Fragment {
        number: 0,
        time_ms: 1,
        continues: false,
        last: true,
        pieces,
    }));
    let at = |index| Position { term: 2, index };
    let entries = vec![
        Entry {
            position: at(5),
            body: Body::Membership(membership()),
        },
        Entry {
            position: at(6),
            body: Body::Command(fragment),
        },
    ];
    Append {
        vote: Vote {
            term: 2,
            candidate: LEADER,
            elected: true,
        },
        previous: at(4),
        entries,
        commit: at(3),
    }
}

/// Copies of `original` with a few bytes changed, and sometimes cut short.
pub(crate) fn mutations(original: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let mut state = 1_u64;
    let mut below = move |bound: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    };
    let mutate = move |_| {
        let mut bytes = original.to_vec();
        (0..=below(3)).for_each(|_| bytes[below(original.len())] = below(256) as u8);
        bytes.truncate(below(original.len() * 8));
        bytes
    };
    (0..4000).map(mutate).filter(move |bytes| bytes != original)
}

fn dialing(socket: impl Socket + 'static, secret: Option<&[u8]>) -> Connection {
    let below = transport::over(Box::new(socket));
    Connection::new(match secret {
        Some(secret) => authentication::dialing(below, secret, b"greetings"),
        None => checksum::over(below),
    })
}

fn accepting(socket: impl Socket + 'static, secrets: &[Vec<u8>]) -> Connection {
    let below = transport::over(Box::new(socket));
    Connection::new(match secrets {
        [] => checksum::over(below),
        _ => authentication::accepting(below, secrets, b"greetings"),
    })
}

#[test]
fn either_secret_is_accepted_and_a_third_is_rejected() {
    let secrets = [b"first".to_vec(), b"second".to_vec()];
    for (secret, is_known) in [("first", true), ("second", true), ("third", false)] {
        let (near, far) = tokio::io::duplex(1 << 16);
        let mut dialer = dialing(near, Some(secret.as_bytes()));
        let mut acceptor = accepting(far, &secrets);
        let exchange = async {
            dialer.writer.send_parts(b"a", b"b".into()).await.unwrap();
            let request = acceptor.reader.receive_bytes().await;
            if let Ok(request) = &request {
                acceptor.writer.send_bytes(request).await.unwrap();
            }
            [request, dialer.reader.receive_bytes().await]
        };
        let expected = is_known.then(|| b"ab".to_vec());
        let expected = expected.ok_or(PeerError::Authentication);
        assert_eq!(exchange.now_or_never(), Some([expected.clone(), expected]));
    }
}

#[test]
fn altered_and_replayed_frames_are_refused() {
    for secret in [None, Some(&b"secret"[..])] {
        let (near, mut far) = tokio::io::duplex(1 << 16);
        let mut frame = Vec::new();
        dialing(near, secret)
            .writer
            .send(&Call::Append(append()))
            .now_or_never()
            .unwrap()
            .unwrap();
        far.read_to_end(&mut frame).now_or_never().unwrap().unwrap();
        assert_eq!(
            frame.windows(12).any(|window| window == b"some entries"),
            secret.is_none()
        );

        let secrets = Vec::from_iter(secret.map(<[u8]>::to_vec));
        let receive_two = |bytes: Vec<u8>| {
            let mut reader = accepting(Cursor::new(bytes), &secrets).reader;
            [(); 2].map(|()| reader.receive::<Call>().now_or_never().unwrap())
        };
        let replayed = if secret.is_some() {
            Err(PeerError::Authentication)
        } else {
            Ok(Call::Append(append()))
        };
        assert_eq!(
            receive_two(frame.repeat(2)),
            [Ok(Call::Append(append())), replayed]
        );
        assert_eq!(
            receive_two(vec![255; 4])[0],
            Err(PeerError::Malformed("its length exceeds the limit"))
        );
        assert!(mutations(&frame).all(|bytes| receive_two(bytes)[0].is_err()));
    }
}

#[test]
fn altered_messages_are_refused_or_consistent() {
    let mut accepted = 0;
    for bytes in mutations(&Call::Append(append()).encode(Vec::new())) {
        let _ = (
            Hello::decode(&bytes),
            Reply::decode(&bytes),
            SnapshotOffer::decode(&bytes),
            Vec::<Record>::decode(&bytes),
        );
        if let Some(Call::Append(append)) =
            Call::decode(&bytes).filter(|call| call.is_valid(LEADER))
        {
            assert_eq!(
                append.last().index,
                append.previous.index + append.entries.len() as u64
            );
            accepted += 1;
        }
    }
    assert!((100..3900).contains(&accepted), "{accepted}");
}

#[test]
fn evidence_is_found_after_any_offer_and_skipped_by_older_decoders() {
    let observation = Observation {
        location: Location {
            address: "east.example:7379".into(),
            index: 3,
        },
        synced_index: 4,
    };
    let evidence = Evidence {
        run_id: 1,
        cluster: Some([2; 32]),
        observation: Some(observation),
        ..Evidence::default()
    };
    let parse = |frame: &[u8]| Evidence::parse(compression::after_offer(frame));
    for region in [None, Some("east")] {
        let frame = Call::Examine.encode([compression::offer(region), evidence.prefix()].concat());
        assert_eq!(parse(&frame).as_ref(), Some(&evidence));
        assert_eq!(Call::decode(&frame), Some(Call::Examine));
        assert_eq!(
            parse(&Call::Examine.encode(compression::offer(region))),
            None
        );
        for altered in mutations(&frame).filter_map(|bytes| parse(&bytes)) {
            assert_eq!(parse(&altered.prefix()), Some(altered));
        }
    }
}

#[test]
fn snapshot_files_stay_in_their_directory() {
    let mut snapshot = StoredSnapshot::default();
    snapshot.checkpoint.advance(&append().entries[0]);
    let is_valid = |name: &str| {
        SnapshotOffer {
            vote: append().vote,
            snapshot: snapshot.clone(),
            files: vec![(name.into(), 1)],
        }
        .is_valid(LEADER)
    };
    assert_eq!(
        ["c0000.snap", "", "..", "../node", "/node"].map(is_valid),
        [true, false, false, false, false]
    );
}

#[test]
fn peer_lists_are_parsed_or_refused() {
    let text = "a:1, [::1]:2 # first zone\r\n\r\n\t10.0.0.1:3,\ra:1";
    assert_eq!(parse_peers(text).unwrap(), ["a:1", "[::1]:2", "10.0.0.1:3"]);
    for invalid in [
        "a",
        "a:0",
        "a:65536",
        ":1",
        "::1:2",
        "0.0.0.0:1",
        "http://a:1",
    ] {
        assert!(
            parse_peers(invalid)
                .unwrap_err()
                .to_string()
                .contains(invalid)
        );
    }
    for peers in mutations(text.as_bytes())
        .filter_map(|bytes| parse_peers(&String::from_utf8_lossy(&bytes)).ok())
    {
        assert_eq!(parse_peers(&peers.join(",")).unwrap(), peers);
    }
}
