//! Tests of loading and rewriting configuration files, through the command line.

use super::*;
use crate::args::{LoadedConfig, ServerArgs};
use crate::settings::Settings;
use clap::{Args, Command, FromArgMatches};
use proptest::prelude::*;
use std::fs;

/// A temporary directory. `$DIR` in file contents and arguments expands to its path.
struct Sandbox(PathBuf);

impl Sandbox {
    fn new(name: &str) -> Sandbox {
        let path =
            std::env::temp_dir().join(format!("corewheel-config-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Sandbox(path)
    }

    fn expand(&self, text: &str) -> String {
        text.replace("$DIR", self.0.to_str().unwrap())
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.join(name), self.expand(text)).unwrap();
    }

    fn load(&self, line: &str) -> Result<LoadedConfig, String> {
        let words = split_words(self.expand(&format!("server {line}")).as_bytes()).unwrap();
        let args = ServerArgs::normalize(
            words
                .into_iter()
                .map(|word| String::from_utf8(word).unwrap().into()),
        );
        let matches = ServerArgs::augment_args(Command::new("server"))
            .try_get_matches_from(args)
            .map_err(|error| error.to_string())?;
        ServerArgs::from_arg_matches(&matches)
            .unwrap()
            .load()
            .map_err(|error| error.to_string())
    }

    fn load_conf(&self, text: &str, flags: &str) -> Result<LoadedConfig, String> {
        self.write("redis.conf", text);
        self.load(&format!("$DIR/redis.conf {flags}"))
    }

    /// Loads `text`, applies `changes` and rewrites the file. Checks that a restart gives the same
    /// settings.
    fn rewrite(&self, text: &str, changes: &[(&str, &str)]) -> String {
        let mut settings = self.load_conf(text, "").unwrap().config.settings;
        changes
            .iter()
            .for_each(|(name, value)| settings.set(name, value).unwrap());
        let path = self.0.join("redis.conf");
        settings.rewrite(&path).unwrap();
        let restarted = self.load("$DIR/redis.conf").unwrap().config.settings;
        settings
            .pairs()
            .zip(restarted.pairs())
            .for_each(|(before, after)| assert_eq!(before, after));
        assert_eq!(settings.password, restarted.password);
        fs::read_to_string(path)
            .unwrap()
            .replace(self.0.to_str().unwrap(), "$DIR")
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).unwrap();
    }
}

fn password(settings: &Settings) -> &[u8] {
    settings.password.as_ref().unwrap().bytes()
}

#[test]
fn directives_and_flags_have_their_redis_meaning() {
    let sandbox = Sandbox::new("meaning");
    sandbox.write("1.inc", "timeout 1\nmaxclients 7");
    sandbox.write("2.inc", "timeout 2");
    let limits = "normal 1 1 1 slave 2 2 2 pubsub 33554432 8388608 60";
    for (text, flags, name, expected) in [
        (
            "\u{feff}# comment\r\n\r\n  MaxMemory\t1MB\r\n",
            "",
            "maxmemory",
            "1048576",
        ),
        ("timeout 1\ntimeout 2", "", "timeout", "2"),
        ("timeout 1", "--timeout 3", "timeout", "3"),
        ("timeout 9\ninclude $DIR/*.inc", "", "timeout", "2"),
        ("dir $DIR\ninclude 1.inc", "", "maxclients", "7"),
        ("port 7000", "", "protected-mode", "yes"),
        ("port 7000", "", "stop-writes-on-bgsave-error", "yes"),
        (
            "stop-writes-on-bgsave-error no",
            "",
            "stop-writes-on-bgsave-error",
            "no",
        ),
        (
            "port = 7000",
            "--config-format toml",
            "stop-writes-on-bgsave-error",
            "no",
        ),
        (
            "port = 7000",
            "--config-format toml --appendonly no",
            "stop-writes-on-bgsave-error",
            "yes",
        ),
        (
            "aof-load-truncated = false",
            "--config-format toml",
            "aof-load-truncated",
            "no",
        ),
        ("port 7000", "", "enable-debug-command", "no"),
        ("port 7000", "--set port=7001", "port", "7001"),
        ("logfile a.log\ndir $DIR", "", "logfile", "$DIR/a.log"),
        ("slaveof a 1\nreplicaof NO ONE", "", "replicaof", ""),
        (
            "client-output-buffer-limit normal 1 1 1\nclient-output-buffer-limit replica 2 2 2",
            "",
            "client-output-buffer-limit",
            limits,
        ),
        (
            "",
            "--set 'client-output-buffer-limit=normal 1 1 1' --set \
             'client-output-buffer-limit=slave 2 2 2'",
            "client-output-buffer-limit",
            limits,
        ),
        (
            "save 5 5\nsave \"\"\nsave 900 1",
            "--save 60 100",
            "save",
            "900 1 60 100",
        ),
        (
            "appendonly no\nsave 900 1\nsave 30 100",
            "",
            "snapshot-interval-s",
            "30",
        ),
        ("appendonly no\ndir $DIR", "", "snapshot-interval-s", "60"),
        (
            "appendonly no\ndir $DIR",
            "--save ''",
            "snapshot-interval-s",
            "0",
        ),
        (
            "appendonly no\nappendfsync everysec",
            "--appendonly yes",
            "durability",
            "periodic:1000",
        ),
        (
            "durability = \"none\"",
            "--config-format toml --appendonly yes",
            "durability",
            "batch",
        ),
        (
            "",
            "--dir $DIR --set durability=none --set appendonly=yes",
            "durability",
            "batch",
        ),
        ("", "--appendonly yes", "dir", "."),
        ("port 7000", "", "dir", "."),
        ("appendonly no", "", "snapshot-interval-s", "60"),
        (
            "namespaces \"20 name=shop\"",
            "--databases 32",
            "databases",
            "32",
        ),
        (
            "",
            "--bind 127.0.0.1 -::1 --loglevel warning",
            "bind",
            "127.0.0.1 -::1",
        ),
        (
            "",
            "--replicaof 127.0.0.1 17000",
            "replicaof",
            "127.0.0.1 17000",
        ),
        (
            "",
            "--slowlog-log-slower-than -1",
            "slowlog-log-slower-than",
            "-1",
        ),
        ("", "--set pidfile=/run/a.pid", "pidfile", "/run/a.pid"),
    ] {
        let loaded = sandbox
            .load_conf(text, flags)
            .unwrap_or_else(|error| panic!("{text} {flags}: {error}"));
        assert_eq!(
            loaded.config.settings.value(name),
            Some(sandbox.expand(expected)),
            "{text} {flags}"
        );
    }
    let settings = |text, flags| sandbox.load_conf(text, flags).unwrap().config.settings;
    assert_eq!(
        password(&settings(r#"requirepass "a b\x21#""#, "")),
        b"a b!#"
    );
    assert_eq!(password(&settings("", "--requirepass 'a \"b'")), b"a \"b");
    assert_eq!(settings("appendonly no\nsave \"\"", "").dir, None);
    assert_eq!(settings("port 7000", "--save ''").dir, None);
    assert_eq!(settings("port = 7000", "--config-format toml").dir, None);
    assert!(!settings("port 0\nunixsocket $DIR/socket", "").has_plain_port());
    assert_eq!(
        settings("user a on\nuser b on", "--user c on ~*")
            .users
            .unwrap()
            .iter()
            .count(),
        4
    );
    assert_eq!(
        settings("", "--user a --set user=b")
            .users
            .unwrap()
            .iter()
            .count(),
        3
    );
}

#[test]
fn unsafe_or_malformed_directives_are_errors_that_hide_secrets() {
    let sandbox = Sandbox::new("errors");
    for (text, expected) in [
        (
            "port 1\nrename-command CONFIG sesame",
            "redis.conf:2: rename-command: not supported; deny the command with an ACL",
        ),
        ("tls-key-file-pass sesame", "not supported"),
        ("aof-load-truncated no", "not supported"),
        ("cluster-enabled yes", "not supported"),
        ("requirepas sesame", "did you mean requirepass?"),
        ("requirepass open sesame", "expected one value"),
        ("requirepass \"sesame", "unbalanced quotes"),
        ("user a on \">sesame nopass\"", "cannot contain spaces"),
        ("timeout 1 # seconds", "own line"),
        ("databases 0", "between 1 and"),
        ("daemonize maybe", "'yes' or 'no'"),
        ("port 0", "disables TCP"),
        ("include $DIR/redis.conf", "cycle"),
        ("include $DIR/missing", "cannot read"),
    ] {
        let error = sandbox.load_conf(text, "").err().expect(text);
        assert!(
            error.contains(expected) && !error.contains("sesame"),
            "{text}: {error}"
        );
    }
    assert!(
        sandbox
            .load("--requirepass --port 1")
            .err()
            .unwrap()
            .contains("missing value")
    );
}

#[test]
fn directives_without_effect_are_listed_once() {
    let loaded = Sandbox::new("ignored")
        .load_conf(
            "dir $DIR\nhz 5\nhz 6\nlookahead 1\ntimeout 1",
            "--io-threads 4",
        )
        .unwrap();
    assert_eq!(
        loaded.warnings,
        [
            "these Redis directives have no effect: hz, io-threads, lookahead; threads sets the \
             number of workers"
        ]
    );
}

#[test]
fn mistakes_in_the_number_of_workers_are_explained() {
    let sandbox = Sandbox::new("workers");
    for (flags, advice) in [
        ("--threads 0-3", "give a count"),
        ("--cores 1000", "--threads takes a count"),
        ("--threads 2 --cores 0", "remove one of them"),
    ] {
        let error = sandbox.load(flags).err().unwrap();
        assert!(error.contains(advice), "{error}");
    }
    let warns = |memory: &str| {
        let flags = format!("--threads 16 --maxmemory {memory}");
        let warnings = sandbox.load(&flags).unwrap().warnings;
        warnings.iter().any(|text| text.contains("16 workers need"))
    };
    assert!(warns("3mb") && !warns("64mb"));
}

#[test]
fn rewrite_changes_only_what_differs() {
    let sandbox = Sandbox::new("rewrite");
    let text = "# mine\nbind 127.0.0.1\ndir $DIR\nmaxmemory 1gb\nappendonly no\nsave 900 1\n\
        save 60 5\nrequirepass a\nlogfile a.log\nthreads 2\n";
    assert_eq!(sandbox.rewrite(text, &[]), text);
    assert_eq!(
        sandbox.rewrite(text, &[("maxmemory", "5"), ("loglevel", "warning")]),
        text.replace("1gb", "5") + "loglevel warning\n"
    );
    assert_eq!(
        sandbox.rewrite(text, &[("requirepass", "b c")]),
        text.replace("pass a", "pass \"b c\"")
    );
    assert!(
        !sandbox
            .rewrite(text, &[("appendonly", "yes"), ("appendfsync", "everysec")])
            .contains("durability")
    );
    assert!(
        sandbox
            .rewrite(text, &[("durability", "every:7")])
            .contains("\ndurability every:7\n")
    );
    sandbox.write("shared", "timeout 2\nsave 10 10\nreplicaof a 1");
    let after = sandbox.rewrite(
        "dir $DIR\ntimeout 1\ninclude shared\n",
        &[("timeout", "0"), ("save", "20 1"), ("replicaof", "")],
    );
    assert!(
        after.ends_with("replicaof no one\nsave \"\"\nsave 20 1\ntimeout 0\n"),
        "{after}"
    );
}

#[test]
fn namespaces_lines_add_up() {
    let sandbox = Sandbox::new("namespaces");
    let text = "namespaces \"1 name=a\"\nnamespaces \"2 name=b\"\n";
    let settings = sandbox.load_conf(text, "").unwrap().config.settings;
    assert_eq!(settings.value("namespaces").unwrap(), "1 name=a; 2 name=b");
}

#[test]
fn a_file_without_settings_causes_a_warning() {
    let sandbox = Sandbox::new("empty");
    for (format, text, is_empty) in [
        ("redis", "", true),
        ("xml", "<html></html>", true),
        ("toml", "timeout = 5", false),
    ] {
        sandbox.write("config", text);
        let warnings = sandbox
            .load(&format!(
                "--config $DIR/config --config-format {format} --timeout 7"
            ))
            .unwrap()
            .warnings;
        assert_eq!(
            warnings
                .iter()
                .any(|warning| warning.ends_with("config has no settings")),
            is_empty,
            "{text}"
        );
    }
}

#[test]
fn a_syntax_error_does_not_quote_the_file() {
    let sandbox = Sandbox::new("quote");
    for (name, text, line) in [
        ("password", "s3cret", "password:1"),
        ("c.toml", "requirepass = s3cret", "line 1"),
        ("c.yaml", "requirepass: [s3cret}", "line 1"),
    ] {
        sandbox.write(name, text);
        let error = sandbox
            .load(&format!("--config $DIR/{name}"))
            .err()
            .unwrap();
        assert!(error.contains(line) && !error.contains("s3cret"), "{error}");
    }
}

#[test]
fn files_are_read_as_editors_save_them() {
    let sandbox = Sandbox::new("editors");
    for (name, text) in [
        ("c.YAML", "timeout: 5"),
        ("c.Json", "{\"timeout\": 5}"),
        ("c.TOML", "timeout = 5"),
    ] {
        sandbox.write(name, &format!("\u{feff}{text}\r\n"));
        assert_eq!(
            sandbox
                .load(&format!("--config $DIR/{name}"))
                .unwrap()
                .config
                .settings
                .idle_timeout_s,
            5
        );
    }
    sandbox.write("cr.conf", "# comment\rrequirepass secret\r");
    let error = sandbox.load("$DIR/cr.conf").err().unwrap();
    assert!(error.contains("cr.conf:1: lines must end"), "{error}");
    sandbox.write("null.json", "{\"timeout\": null}");
    assert!(
        sandbox
            .load("$DIR/null.json")
            .err()
            .unwrap()
            .contains("timeout: null")
    );
    sandbox.write("password", "\u{feff}secret\r\n");
    assert_eq!(
        password(
            &sandbox
                .load("--requirepass-file $DIR/password")
                .unwrap()
                .config
                .settings
        ),
        b"secret"
    );
    sandbox.write("password", "secret \n");
    assert!(
        sandbox
            .load("--requirepass-file $DIR/password")
            .unwrap()
            .warnings[0]
            .contains("trailing whitespace")
    );
    sandbox.write("keys", &format!("\u{feff}7 {}\r\n", "ab".repeat(32)));
    assert_eq!(
        sandbox
            .load("--dir $DIR --encryption-key-file $DIR/keys")
            .unwrap()
            .config
            .settings
            .keys
            .newest(),
        Some(7)
    );
}

#[test]
fn utf16_files_give_the_same_settings() {
    let sandbox = Sandbox::new("utf16");
    let key = format!("7 {}", "ab".repeat(32));
    for (name, text) in [
        ("c.toml", "timeout = 5"),
        ("password", "sé"),
        ("keys", &key),
    ] {
        let text = format!("\u{feff}{text}\r\n");
        let bytes = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        fs::write(sandbox.0.join(name), bytes).unwrap();
    }
    let flags = "--dir $DIR --requirepass-file $DIR/password --encryption-key-file $DIR/keys";
    let settings = sandbox
        .load(&format!("$DIR/c.toml {flags}"))
        .unwrap()
        .config
        .settings;
    assert_eq!(settings.idle_timeout_s, 5);
    assert_eq!(password(&settings), "sé".as_bytes());
    assert_eq!(settings.keys.newest(), Some(7));
}

#[test]
fn the_format_comes_from_the_flag_or_the_extension() {
    let sandbox = Sandbox::new("format");
    let timeout = |line| Ok(sandbox.load(line)?.config.settings.idle_timeout_s);
    sandbox.write("redis.conf.7", "timeout 5");
    assert_eq!(timeout("$DIR/redis.conf.7"), Ok(5));
    for text in [
        "timeout = 6",
        "timeout=6",
        "bind = '127.0.0.1'",
        "<corewheel>",
        "<?xml version=\"1.0\"?>",
        "timeout: 6",
    ] {
        sandbox.write("c.conf", text);
        let error: String = timeout("$DIR/c.conf").unwrap_err();
        assert!(error.contains("--config-format"), "{text}: {error}");
    }
    sandbox.write("c.conf", "t\0i\0");
    assert!(timeout("$DIR/c.conf").unwrap_err().contains("UTF-16"));
    sandbox.write("c.conf", "timeout = 6");
    assert_eq!(timeout("$DIR/c.conf --config-format TOML"), Ok(6));
    let loaded = sandbox.load("$DIR/c.conf --config-format toml").unwrap();
    let mut settings = loaded.config.settings;
    settings.set("timeout", "7").unwrap();
    settings.rewrite(&sandbox.0.join("c.conf")).unwrap();
    assert_eq!(timeout("$DIR/c.conf --config-format toml"), Ok(7));
}

#[test]
fn an_asynchronous_group_limits_its_lag_by_maxmemory_by_default() {
    let sandbox = Sandbox::new("lag");
    let lag_mib = |flags: &str| {
        let member = "--dir $DIR --port 7000 --peer-listen 127.0.0.1:7379 --replication async";
        let mut settings = sandbox
            .load(&format!("{member} {flags}"))
            .unwrap()
            .config
            .settings;
        settings.memory_bytes_max = 1 << 30;
        settings
            .stream_settings(base::slot_map::SlotMap::new(1))
            .lag_bytes_max
            >> 20
    };
    assert_eq!(lag_mib(""), 128);
    assert_eq!(lag_mib("--peer-catch-up-bytes 256mb"), 256);
}

proptest! {
    #[test]
    fn quoted_values_round_trip(value in "(?s).{0,20}") {
        prop_assert_eq!(
            Directive::parse(&format!("requirepass {}", quote(&value)))
                .unwrap()
                .unwrap()
                .value,
            value
        );
    }

    #[test]
    fn arbitrary_lines_load_or_name_their_location(
        name in proptest::sample::select(crate::args::known_names().collect::<Vec<_>>()),
        args in r#"( (yes|no|-?[0-9]{1,20}|[a-z"'\\#é=:%]{0,6})){0,4}"#,
    ) {
        let sources =
            crate::args::ConfigSources::of_redis_conf(Path::new("f"), &format!("{name}{args}"));
        if let Err(error) = sources.and_then(|sources| crate::args::settings_from(&sources, None)) {
            prop_assert!(error.to_string().starts_with("f:1: "), "{}", error);
        }
    }
}

#[test]
fn cache_changes_only_defaults() {
    let sandbox = Sandbox::new("cache");
    sandbox.write("plain.conf", "timeout 5");
    sandbox.write(
        "lru.conf",
        "maxmemory-policy allkeys-lru\nstop-writes-on-bgsave-error yes",
    );
    sandbox.write("cache.toml", "cache = true");
    for (line, expected) in [
        ("--cache", ["allkeys-adaptive", "no"]),
        ("--cache yes", ["allkeys-adaptive", "no"]),
        ("--cache $DIR/plain.conf", ["allkeys-adaptive", "no"]),
        ("$DIR/cache.toml", ["allkeys-adaptive", "no"]),
        ("$DIR/cache.toml --cache no", ["noeviction", "no"]),
        ("$DIR/plain.conf", ["noeviction", "yes"]),
        ("$DIR/lru.conf --cache", ["allkeys-lru", "yes"]),
        (
            "--maxmemory-policy volatile-ttl --cache",
            ["volatile-ttl", "no"],
        ),
    ] {
        let settings = sandbox.load(line).unwrap().config.settings;
        let values = ["maxmemory-policy", "stop-writes-on-bgsave-error"]
            .map(|name| settings.value(name).unwrap());
        assert_eq!(values, expected, "{line}");
    }
}

#[test]
fn sizes_take_fractions_and_percentages() {
    let sandbox = Sandbox::new("sizes");
    let settings = |line| sandbox.load(line).map(|loaded| loaded.config.settings);
    let memory_bytes = base::host_memory::available_bytes();
    for (line, bytes) in [
        ("--maxmemory 1.5gb", 3 << 29),
        ("--maxmemory 512Mi", 512 << 20),
        ("--maxmemory 50%", memory_bytes / 2),
        ("--set maxmemory=25%", memory_bytes / 4),
    ] {
        assert_eq!(settings(line).unwrap().memory_bytes_max, bytes, "{line}");
    }
    let disk_bytes = netio::disk_space(&sandbox.0).unwrap().total_bytes;
    let spilling = settings("--threads 1 --dir $DIR/new --disk-limit 50%").unwrap();
    assert_eq!(spilling.disk_limit_bytes(), disk_bytes / 2);
    for (line, advice) in [
        ("--maxmemory 1,5gb", "such as 100mb, 1.5gb or 512Mi"),
        ("--maxmemory 0%", "above 0% and at most 100%"),
        ("--maxmemory 150%", "above 0% and at most 100%"),
        ("--repl-backlog-size 5%", "takes no percentage"),
        ("--disk-limit 50%", "needs --dir"),
    ] {
        let error = settings(line).err().unwrap();
        assert!(error.contains(advice), "{line}: {error}");
    }
}

#[test]
fn a_rewrite_keeps_a_percentage_and_the_cache_defaults() {
    let text = "maxmemory 50%\ncache yes\n";
    let rewritten = Sandbox::new("share").rewrite(text, &[("timeout", "9")]);
    assert!(rewritten.starts_with(text), "{rewritten}");
    assert!(!rewritten.contains("maxmemory-policy"), "{rewritten}");
}

#[test]
fn the_server_takes_the_port_and_password_flags_of_the_tools() {
    let sandbox = Sandbox::new("spellings");
    sandbox.write("password", "sesame\n");
    for line in [
        "--timeout 5 -p 7001 --password sesame",
        "--password=sesame -p 7001",
        "-p 7001 --password-file $DIR/password",
    ] {
        let settings = sandbox.load(line).unwrap().config.settings;
        assert_eq!(settings.port, 7001);
        assert_eq!(settings.password.unwrap().bytes(), b"sesame", "{line}");
    }
}
