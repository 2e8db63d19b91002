//! Tests of setting validation and rewriting.

use super::*;
use auth::Password;

fn set(name: &str, value: &str) -> Result<Settings, String> {
    Settings::default().changed(&[(name.into(), value.into())])
}

#[test]
fn automatic_maxmemory_reads_back_as_zero() {
    let shown = |settings: &Settings| {
        settings
            .pairs()
            .find(|(name, _)| *name == "maxmemory")
            .expect("the setting exists")
            .1
    };
    assert_eq!(shown(&set("maxmemory", "1mb").expect("valid")), "1048576");
    let settings = set("maxmemory", "0").expect("valid");
    assert_eq!(shown(&settings), "0");
    assert!(settings.memory_bytes_max > 0);
}

#[test]
fn every_live_setting_round_trips() {
    let settings = Settings {
        memory_bytes_max: 1 << 30,
        ..Settings::default()
    };
    for setting in SETTINGS {
        if setting.is_live() {
            let shown = (setting.get)(&settings);
            let mut again = settings.clone();
            setting
                .change(&mut again, &shown)
                .unwrap_or_else(|why| panic!("{} = {shown}: {why}", setting.name));
            assert_eq!((setting.get)(&again), shown, "{}", setting.name);
        }
    }
}

/// Each setting stores both bounds of its declared range, and rejects values beyond them.
#[test]
fn settings_accept_exactly_their_declared_range() {
    let settings = Settings {
        dir: Some("/".into()),
        ..Settings::default()
    };
    for setting in SETTINGS.iter().filter(|setting| setting.is_live()) {
        let set = |text: &str| {
            let mut next = settings.clone();
            setting
                .change(&mut next, text)
                .map(|()| (setting.get)(&next))
        };
        let (ends, beyond): (Vec<String>, Vec<String>) = match setting.kind {
            Kind::Count(min, max, _) => (
                [min, max].map(|end| end.to_string()).into(),
                vec![
                    (i128::from(min) - 1).to_string(),
                    (i128::from(max) + 1).to_string(),
                ],
            ),
            Kind::Bytes(min, max) => (
                [min, max].map(|end| end.to_string()).into(),
                vec![(i128::from(max) + 1).to_string()],
            ),
            Kind::Switch => (vec!["no".into()], vec!["maybe".into()]),
            Kind::Word(words) => (
                words.iter().map(ToString::to_string).collect(),
                vec!["other".into()],
            ),
            Kind::Text(_) => continue,
        };
        for end in ends {
            let kept = set(&end).unwrap_or_else(|why| panic!("{} = {end}: {why}", setting.name));
            // Aliases read back in normalized form.
            assert!(
                kept == end
                    || ["appendfsync", "loglevel", "encryption-reload"].contains(&setting.name),
                "{} = {end} became {kept}",
                setting.name
            );
        }
        for text in beyond {
            assert!(set(&text).is_err(), "{} = {text}", setting.name);
        }
    }
}

#[test]
fn settings_are_sorted_and_named_once() {
    let names: Vec<&str> = SETTINGS
        .iter()
        .map(|setting| setting.name)
        .chain(INERT.iter().map(|inert| inert.0))
        .collect();
    for name in &names {
        assert_eq!(
            names.iter().filter(|other| *other == name).count(),
            1,
            "{name}"
        );
    }
    assert!(SETTINGS.is_sorted_by_key(|setting| setting.name));
    assert!(INERT.is_sorted_by_key(|inert| inert.0));
}

#[test]
fn inert_parameters_are_still_validated() {
    for inert in INERT {
        let shown = Settings::default()
            .value(inert.0)
            .expect("inert parameters are stored");
        let taken = set(inert.0, &shown);
        assert_eq!(taken.is_err(), inert.2.is_none(), "{} = {shown}", inert.0);
    }
    for (name, wrong) in [
        ("hz", "x"),
        ("activedefrag", "maybe"),
        ("loglevel", "loud"),
        ("maxmemory-clients", "101%"),
        ("daemonize", "yes"),
    ] {
        assert!(
            set(name, wrong)
                .unwrap_err()
                .starts_with("ERR CONFIG SET failed (possibly related to argument"),
            "{name}"
        );
    }
    assert_eq!(
        set("slave-priority", "7")
            .expect("an old name")
            .value("replica-priority")
            .as_deref(),
        Some("7")
    );
    assert!(
        OLD_NAMES
            .iter()
            .all(|(_, now)| Settings::default().value(now).is_some())
    );
}

#[test]
fn changes_are_atomic_and_errors_name_the_setting() {
    let error = Settings::default()
        .changed(&[
            ("timeout".into(), "5".into()),
            ("maxclients".into(), "0".into()),
        ])
        .unwrap_err();
    assert!(error.contains("'maxclients'"), "{error}");
    let everysec = set("appendfsync", "everysec").expect("accepted without appendonly");
    assert!(!everysec.durability_policy().logs());
    assert_eq!(everysec.value("appendfsync").as_deref(), Some("everysec"));
    assert!(set("databases", "1").unwrap_err().contains("immutable"));
    assert!(set("no-such", "1").unwrap_err().contains("Unknown option"));
    assert_eq!(
        set("maxmemory", "100mb").expect("valid").memory_bytes_max,
        100 << 20
    );
    assert_eq!(parse_bytes("1g"), Ok(1_000_000_000));
    assert!(parse_bytes("1x").is_err());
    assert!(parse_bytes("99999999999999999999").is_err());
}

#[test]
fn rewrite_preserves_unrelated_lines() {
    let before = "# ours\nio = \"epoll\"\nmaxclients = 5 # few\nslowlog_max_len = 1\n";
    let settings = Settings::default()
        .changed(
            &[
                ("maxclients", "77"),
                ("timeout", "9"),
                ("requirepass", "pw"),
            ]
            .map(|(name, value)| (name.into(), value.into())),
        )
        .expect("valid");
    let after = settings.rewritten(before).expect("no multi-line values");
    let expected =
        "# ours\nio = \"epoll\"\nmaxclients = \"77\"\nslowlog-max-len = \"128\"\ntimeout = \"9\"\n";
    assert_eq!(after, expected);
    assert_eq!(
        settings.rewritten(&after).expect("no multi-line values"),
        expected,
        "rewriting is idempotent"
    );
    assert!(settings.rewritten("timeout = \"\"\"\n5\"\"\"\n").is_err());
    let renamed = set("busy-reply-threshold", "7")
        .expect("valid")
        .rewritten("lua-time-limit = 5\n")
        .expect("no multi-line values");
    assert_eq!(
        renamed, "busy-reply-threshold = \"7\"\n",
        "the alias is replaced, not duplicated"
    );
}

#[test]
fn secrets_are_compared_whole_and_never_printed() {
    let secret = Secret::new(b"open sesame");
    assert!(
        secret
            .hash(Defaults::default())
            .is_same(&Password::sha256(b"open sesame"))
    );
    for wrong in [&b"open sesam"[..], b"", b"open sesame2", b"Open sesame"] {
        assert!(
            !secret
                .hash(Defaults::default())
                .is_same(&Password::sha256(wrong))
        );
    }
    for name in ["requirepass", "masterauth"] {
        let settings = set(name, "open sesame").expect("valid");
        assert!(!format!("{settings:?}").contains("sesame"));
        assert!(settings.pairs().all(|(_, value)| !value.contains("sesame")));
        assert!(
            !settings
                .rewritten("")
                .unwrap_or_else(|why| why)
                .contains("sesame")
        );
    }
}

#[test]
fn rewrite_saves_users() {
    let mut settings = Settings::default();
    let mut users = Users::new(&settings);
    users
        .set(b"me", &[b"on", b"~a*", b"+get"], Defaults::default())
        .expect("valid rules");
    settings.users = Some(Arc::new(users));
    let expected =
        "io = \"epoll\"\nuser = [\"me on sanitize-payload ~a* resetchannels -@all +get\"]\n";
    assert_eq!(
        settings
            .rewritten("io = \"epoll\"\n")
            .expect("no multi-line values"),
        expected
    );
    settings.users = Some(Arc::new(Users::new(&settings)));
    assert_eq!(
        settings.rewritten(expected).expect("no multi-line values"),
        "io = \"epoll\"\nuser = []\n"
    );
}

#[test]
fn a_password_is_written_as_its_hash_unless_a_restart_finds_it() {
    let mut settings = set("requirepass", "sesame").expect("valid");
    settings.users = Some(Arc::new(Users::new(&settings)));
    let written = settings.rewritten("").expect("no multi-line values");
    let hash = Password::sha256(b"sesame").text();
    assert_eq!(
        written,
        format!("user = [\"default on sanitize-payload #{hash} ~* &* +@all\"]\n")
    );
    settings.said_passwords.own = settings.password.clone();
    assert_eq!(settings.rewritten("").expect("no multi-line values"), "");
    let mut open = settings
        .changed(&[("requirepass".into(), String::new())])
        .expect("valid");
    open.users = Some(Arc::new(Users::new(&open)));
    assert!(
        open.rewritten("")
            .expect("no multi-line values")
            .contains("default on nopass"),
        "a restart would restore the password"
    );
    assert!(
        set("masterauth", "sesame")
            .expect("valid")
            .rewritten("")
            .unwrap_err()
            .contains("masterauth-file")
    );
}

#[test]
fn rewrite_saves_replicaof() {
    let settings = set("replicaof", "leader 6379")
        .expect("valid")
        .changed(&[("masteruser".into(), "me".into())])
        .expect("valid");
    let written = settings.rewritten("").expect("no multi-line values");
    assert_eq!(
        written,
        "masteruser = \"me\"\nreplicaof = \"leader 6379\"\n"
    );
    let leads = settings
        .changed(&[("slaveof".into(), String::new())])
        .expect("valid");
    assert!(
        leads
            .rewritten(&written)
            .expect("no multi-line values")
            .contains("replicaof = \"\"\n")
    );
    assert!(set("replicaof", "leader").is_err() && set("replicaof", "leader 70000").is_err());
}

#[test]
fn every_setting_has_a_summary() {
    SETTINGS
        .iter()
        .for_each(|setting| assert!(!setting.summary.is_empty(), "{}", setting.name));
}
