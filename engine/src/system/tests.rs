//! The stored format of system records.

use super::*;
use proptest::prelude::*;

/// Records in format version 1, as name, tab and value. Every later release must load them.
const VERSION_1: &str = include_str!("records-v1.tsv");

fn fixture() -> Records {
    let pairs = VERSION_1
        .lines()
        .map(|line| line.split_once('\t').unwrap_or((line, "")));
    pairs
        .map(|(name, value)| (name.into(), [&[1], value.as_bytes()].concat()))
        .collect()
}

#[derive(Default)]
struct Server {
    system: SystemRecords,
    access: Access,
    settings: LatestSettings,
    catalog: SharedCatalog,
}

impl Server {
    fn definitions(&self) -> SharedDefinitions<'_> {
        SharedDefinitions {
            records: &self.system,
            access: &self.access,
            settings: &self.settings,
            catalog: &self.catalog,
            raft: None,
        }
    }
}

fn server() -> (Server, Arc<Settings>) {
    Default::default()
}

#[test]
fn version_1_loads_and_is_written_back_unchanged() {
    let (shared, settings) = server();
    shared.definitions().restore(&fixture(), &settings).unwrap();
    let restored = shared.definitions().current(&settings);
    assert!(
        restored.users.log_in(b"app", b"secret").is_some()
            && !restored.users.default_user().is_open()
    );
    assert_eq!(restored.settings.resolve_db(b"shop"), Some(shards::Db(1)));
    assert_eq!(restored.encode(None), fixture());
}

#[test]
fn unknown_versions_and_types_are_refused() {
    for (name, value, expected) in [
        (
            "user/app",
            "\x02on",
            "'user/app' has an unsupported format version",
        ),
        ("policy/x", "\x01", "'policy/x': unknown record type"),
        (
            "user/app",
            "\x01on +nosuchcommand",
            "'user/app': Unknown command",
        ),
    ] {
        let (shared, settings) = server();
        let error = shared
            .definitions()
            .restore(&Records::from([(name.into(), value.into())]), &settings)
            .unwrap_err();
        assert!(
            error.to_string().contains(expected) && !shared.system.is_restored(),
            "{error}"
        );
    }
}

#[test]
fn a_truncated_handover_is_refused() {
    let (old, settings) = server();
    let (new, _) = server();
    old.system
        .start_in_memory(&settings, &Users::new(&settings));
    old.definitions().restore(&fixture(), &settings).unwrap();
    let bytes = old.definitions().export().unwrap();
    assert!((0..bytes.len()).all(|length| {
        new.definitions()
            .import(&bytes[..length], &settings)
            .is_err()
    }));
    new.definitions().import(&bytes, &settings).unwrap();
    assert_eq!(new.definitions().current(&settings).encode(None), fixture());
}

const RULE: &str = "(on|nopass|>a|role=admin|resetdbs|db=1,2|[+-](@all|@read|get|config\\|get)|(~|\
    %R~|%W~|%RW~|&|\\+select\\|)[*a() #]{0,2})";

proptest! {
    #[test]
    fn every_accepted_user_survives_a_round_trip(
        name in "[a(/#]{0,2}",
        rules in prop::collection::vec((RULE, RULE, any::<bool>()), 0..24)
    ) {
        let settings = Settings::default();
        let mut users = Users::new(&settings);
        for (first, second, is_selector) in rules {
            let rule = if is_selector {
                format!("({first} {second})")
            } else {
                first
            };
            let _ = users.set(name.as_bytes(), &[rule.as_bytes()], settings.user_defaults);
        }
        prop_assert_eq!(
            users
                .with_records(&users.records(None))
                .unwrap()
                .definitions(),
            users.definitions()
        );
    }

    #[test]
    fn corrupt_records_never_panic(which: prop::sample::Index, at: prop::sample::Index, byte: u8) {
        let (shared, settings) = server();
        let mut records = fixture();
        let name = records
            .keys()
            .nth(which.index(records.len()))
            .unwrap()
            .clone();
        *at.get_mut(records.get_mut(&name).unwrap()) = byte;
        let result = shared.definitions().restore(&records, &settings);
        prop_assert_eq!(result.is_ok(), shared.system.is_restored());
    }
}
