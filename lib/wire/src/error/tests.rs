//! Pins each text to what released servers send, and fuzzes the parsers.

use super::ServerError::*;
use super::*;
use crate::Malformed;
use crate::slot::Slot;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRng, TestRunner};

/// Released programs depend on these texts. Add to the list, but do not edit it.
fn released() -> Vec<(&'static str, ServerError<'static>)> {
    let moved = |slot, host, port| super::Redirect::moved(Slot(slot), host, port);
    let ask = super::Redirect {
        is_ask: true,
        ..moved(16383, "", 1)
    };
    vec![
        (
            "MOVED 3999 10.0.0.1:6381",
            Redirect(moved(3999, "10.0.0.1", 6381)),
        ),
        ("MOVED 0 ::1:6381", Redirect(moved(0, "::1", 6381))),
        ("ASK 16383 :1", Redirect(ask)),
        (
            "EXECABORT Transaction discarded because of: MOVED 1 h:2",
            ExecAborted {
                cause: "MOVED 1 h:2",
            },
        ),
        (
            "COMPACTED 7 is the oldest retained revision",
            Compacted { oldest: 7 },
        ),
        (
            "COMPACTED 9 is the first revision after a restore or recovery that lost changes \
             after 4",
            RevisionsLost {
                oldest: 9,
                complete: 4,
            },
        ),
        (
            "COMPACTED 8 follows a delete too large for one reply; read the range again, or read \
             that revision in pages with AFTER",
            RevisionTooLarge { next: 8 },
        ),
        (
            "CONFLICT atomic batch failed at ops[1]: why",
            BatchFailed {
                code: "CONFLICT",
                detail: " at ops[1]: why",
            },
        ),
        (
            "ERR unexpected argument 'PAGED'",
            UnexpectedArgument { argument: "PAGED" },
        ),
        (
            "ERR Unknown index name 'a'b': no such index",
            NoSuchIndex { name: "a'b" },
        ),
        ("Unknown index name", Search(SearchError::UnknownIndex)),
        (
            "Unknown Index name",
            Search(SearchError::UnknownIndexToDrop),
        ),
        (
            "Unknown index name (or name is an alias itself)",
            Search(SearchError::UnknownAliasTarget),
        ),
        ("Index already exists", Search(SearchError::IndexExists)),
        ("Alias already exists", Search(SearchError::AliasExists)),
        (
            "Alias conflicts with an existing index name",
            Search(SearchError::AliasIsIndex),
        ),
        ("Alias does not exist", Search(SearchError::UnknownAlias)),
        (
            "Cursor not found, id: 12",
            Search(SearchError::UnknownCursor(12)),
        ),
        (
            "Cursor does not exist",
            Search(SearchError::UnknownCursorToDelete),
        ),
        (
            "ERR Library 'lib' already exists",
            LibraryExists { name: "lib" },
        ),
        ("ERR Library not found", LibraryNotFound),
        (
            "ERR this server is not part of a replica set; start it with --peer-listen",
            NotReplicaSet,
        ),
        (
            "ERR max number of clients reached",
            TooManyClients { detail: "" },
        ),
        (
            "ERR max number of clients reached for namespace 0",
            TooManyClients {
                detail: " for namespace 0",
            },
        ),
        (
            "LIMIT share of watchers is used up",
            ShareUsedUp {
                detail: "watchers is used up",
            },
        ),
        (
            "ERR Protocol error: too big request",
            Protocol {
                detail: ": too big request",
            },
        ),
        ("ERR unknown command 'x'", UnknownCommand { detail: " 'x'" }),
        (
            "NOPERM User ada has no permissions to run the 'scan' command",
            CommandDenied {
                user: "ada",
                command: "scan",
            },
        ),
        ("NOPERM No permissions to access database", DatabaseDenied),
        (
            "ERR Error in ACL SETUSER modifier",
            InvalidAclRule {
                detail: "SETUSER modifier",
            },
        ),
        (
            "ERR Unmatched parenthesis in acl",
            UnclosedAclSelector { detail: " in acl" },
        ),
        ("ERR syntax error", Syntax),
        ("ERR value is not an integer or out of range", NotInteger),
        (
            "ERR value is out of range, value must between -2147483648 and 2147483647",
            NotInt32,
        ),
        ("ERR DB index is out of range", DatabaseOutOfRange),
    ]
}

#[test]
fn released_texts_round_trip() {
    for (text, error) in released() {
        assert_eq!(error.to_string(), text);
        assert_eq!(ServerError::parse(text), error);
    }
}

#[test]
fn similar_texts_are_not_mistaken() {
    for text in [
        "",
        "MOVED",
        "MOVED 1",
        "MOVED 1 h",
        "MOVED 1 h:x",
        "MOVED 16384 h:1",
        "ERR MOVED 1 h:2",
        "EXECABORT Transaction discarded because of previous errors.",
        "COMPACTED the history before offset 5 has been compacted",
        "LIMIT the namespace is over its rate",
        "NOPERM No permissions to access a key",
        "ERR unexpected argument '",
        "ERR Library lib already exists",
    ] {
        assert_eq!(ServerError::parse(text), Other(text));
    }
}

#[test]
fn other_wordings_are_understood() {
    assert_eq!(
        ServerError::parse("COMPACTED 5 for another reason").next_revision(),
        Some(5)
    );
    let redis_6 = "NOPERM this user has no permissions to run the 'scan' command or its subcommand";
    std::assert_matches!(
        ServerError::parse(redis_6),
        CommandDenied {
            command: "scan",
            ..
        }
    );
}

#[test]
fn the_request_parser_reports_protocol_errors() {
    for malformed in [
        Malformed::ArgCount,
        Malformed::BulkLength,
        Malformed::RequestLength,
    ] {
        let text = malformed.text().unwrap();
        std::assert_matches!(ServerError::parse(&text), Protocol { .. }, "{text}");
    }
}

#[test]
fn a_code_is_a_whole_word() {
    assert_eq!(Code::of("BUSY running a script"), Code::Busy);
    assert_eq!(
        Code::of("BUSYKEY Target key name already exists."),
        Code::BusyKey
    );
    assert_eq!(Code::of("BUSYGROUP exists"), Code::Other);
    assert_eq!(Code::of("OOM"), Code::OutOfMemory);
    assert_eq!(Code::of_reply(b"-OOM\r\n"), Some(Code::OutOfMemory));
    assert_eq!(Code::of_reply(b"-MOVED 1 h:2\r\n"), Some(Code::Moved));
    assert_eq!(Code::of_reply(b"+MOVED\r\n"), None);
}

#[test]
fn node_errors_are_recognized_behind_context() {
    for (text, error) in [
        (
            "expelled: changes went unacknowledged for too long; in one region, unlink, empty the \
             namespace and link again",
            NodeError::Expelled,
        ),
        (
            "this data lacks writes that the other region has received from it, as after a restore \
             from a volume snapshot or from older files; unlink, empty the namespace and link \
             again",
            NodeError::RolledBack,
        ),
        (
            "the first group was replaced",
            NodeError::FirstGroupReplaced,
        ),
        ("timed out", NodeError::TimedOut),
    ] {
        assert_eq!(error.to_string(), text);
        assert_eq!(NodeError::parse(text), Some(error));
        assert_eq!(NodeError::parse(&format!("ERR h:1: {text}")), Some(error));
        assert_eq!(NodeError::parse(&format!("{text}; retrying")), None);
    }
}

/// Replaces a random part of a released text. Whatever that parses as keeps its code, and survives
/// being written and parsed again.
#[test]
fn damaged_texts_parse_consistently() {
    let texts: Vec<&str> = released().into_iter().map(|(text, _)| text).collect();
    let cases = (
        prop::sample::select(texts),
        any::<prop::sample::Index>(),
        0..6_usize,
        "[ ':+0-9aé\r-]{0,4}|9{25}",
    );
    let config = Config::with_cases(20_000);
    let seeded = TestRng::deterministic_rng(config.rng_algorithm);
    let check = |(text, start, removed, inserted): (&str, prop::sample::Index, usize, String)| {
        let start = start.index(text.len() + 1);
        let end = text.len().min(start + removed);
        let damaged = [&text[..start], &inserted, &text[end..]].concat();
        let error = ServerError::parse(&damaged);
        let written = error.to_string();
        prop_assert_eq!(ServerError::parse(&written), error);
        prop_assert_eq!(Code::of(&written), Code::of(&damaged));
        Ok(())
    };
    TestRunner::new_with_rng(config, seeded)
        .run(&cases, check)
        .unwrap();
}
