//! Access ends when a token or a namespace is revoked, and tokens stay out of every log.

use crate::durable::world as durable_world;
use crate::system_records::{AclFile, restart, run};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use config::gateway_socket::GatewaySocket;
use ring::hmac;
use simulation::{Client, Recipe, World, check};
use std::path::PathBuf;
use std::time::Duration;

const DENIED: &str = "-NOPERM No permissions to access database";
const TENANT: &str = "on nopass ~* &* +@all";

fn new_token(world: &mut World, admin: &mut Client, name: &str) -> String {
    world.ask(admin, &format!("ACL ADDTOKEN app {name}")).text()
}

fn with_gateway(mut recipe: Recipe) -> World {
    recipe.settings.door = Some(GatewaySocket::new());
    World::new(recipe)
}

/// Logs in, and sends a command without waiting for its reply.
fn start(world: &mut World, login: &str, command: &str) -> Client {
    let mut client = run(world, login);
    client.send(command);
    world.pass(Duration::from_millis(5));
    client
}

#[test]
fn revoking_a_token_closes_only_its_connections() {
    let revocations = [
        "ACL DELTOKEN app ci",
        "ACL ADDTOKEN app ci",
        "ACL SETUSER app resetpass >pw",
        "ACL SETUSER app reset on >pw +@all",
    ];
    for (seed, revocation) in (1..).zip(revocations) {
        let mut world = World::new(Recipe::new(seed, 3));
        let mut admin = run(&mut world, "ACL SETUSER app on >pw ~* &* +@all");
        let token = new_token(&mut world, &mut admin, "ci");
        let other = new_token(&mut world, &mut admin, "cron");
        let commands = [
            "PING",
            "SUBSCRIBE news",
            "BLPOP list 0",
            "KV.WATCH k BLOCK 0",
            "JOB.CLAIM q LEASE 1000 BLOCK 0",
            "MULTI",
        ];
        let mut holders =
            commands.map(|command| start(&mut world, &format!("AUTH {token}"), command));
        let mut switched = run(&mut world, &format!("AUTH {token}; AUTH app pw"));
        let mut of_other = run(&mut world, &format!("AUTH app {other}"));

        assert!(
            !world
                .ask(&mut admin, revocation)
                .to_string()
                .starts_with('-'),
            "{revocation}"
        );
        for holder in &mut holders {
            world.run_until(revocation, |_| {
                holder.pump();
                holder.is_closed()
            });
        }
        assert_eq!(world.ask(&mut switched, "PING").to_string(), "+PONG");
        if revocation.contains("TOKEN") {
            assert_eq!(world.ask(&mut of_other, "PING").to_string(), "+PONG");
        } else {
            world.closed(&mut of_other);
        }
    }
}

#[test]
fn revoked_connection_in_wait_receives_no_messages() {
    let mut world = World::new(Recipe::new(5, 2));
    let mut admin = run(&mut world, "ACL SETUSER app on ~* &* +@all");
    let token = new_token(&mut world, &mut admin, "ci");
    let _holder = start(
        &mut world,
        &format!("AUTH {token}; HELLO 3 => {{; SUBSCRIBE news => >"),
        "WAIT 1 0",
    );
    run(
        &mut world,
        "PUBLISH news a => :1; ACL DELTOKEN app ci => :1; PUBLISH news b => :0",
    );
}

#[test]
fn revocation_ends_gateway_calls_and_sql_sessions() {
    let mut world = with_gateway(Recipe::new(6, 2));
    let mut admin = run(&mut world, "ACL SETUSER app on >pw role=read-write");
    let token = new_token(&mut world, &mut admin, "ci");
    let mut blocked = world.gateway();
    let mut shared = world.gateway();
    for gateway in [&mut blocked, &mut shared] {
        assert_eq!(
            world
                .ask(gateway, &format!("GATEWAY AS 0 127.0.0.1:1 app {token}"))
                .to_string(),
            "+OK"
        );
    }
    blocked.send("JOB.CLAIM q LEASE 1000 BLOCK 0");
    let mut sql = |world: &mut World, question: &str| {
        world
            .ask(&mut shared, &format!("GATEWAY SQL {question}"))
            .integer()
    };
    assert_eq!(
        [
            format!("REVOKED app {token}").as_str(),
            "MAYDROP app",
            "MAYDROP default"
        ]
        .map(|line| sql(&mut world, line)),
        [0, 0, 1]
    );

    run(
        &mut world,
        "ACL DELTOKEN app ci => :1; JOB.ADD q payload => :1",
    );
    world.closed(&mut blocked);
    assert_eq!(
        [format!("REVOKED app {token}").as_str(), "REVOKED app pw"]
            .map(|line| sql(&mut world, line)),
        [1, 0]
    );
    assert!(
        world
            .ask(&mut shared, "GET k")
            .to_string()
            .starts_with("-NOAUTH")
    );
    assert!(
        world
            .ask(&mut admin, "JOB.GET q 1")
            .to_string()
            .contains("\"ready\"")
    );
}

/// A JWK Set on the real file system. Each key's secret is its ID, repeated.
struct KeyFile(PathBuf);

impl KeyFile {
    fn trust(&self, world: &mut World, ids: &[&str]) {
        let key = |id: &&str| {
            format!(
                r#"{{"kty": "oct", "kid": "{id}", "k": "{}"}}"#,
                BASE64_URL_SAFE_NO_PAD.encode(id.repeat(32))
            )
        };
        std::fs::write(
            &self.0,
            format!(
                r#"{{"keys": [{}]}}"#,
                ids.iter().map(key).collect::<Vec<_>>().join(",")
            ),
        )
        .unwrap();
        run(
            world,
            &format!(
                "CONFIG SET jwt-audience here jwt-keys-file {}",
                self.0.display()
            ),
        );
    }
}

impl Drop for KeyFile {
    fn drop(&mut self) {
        _ = std::fs::remove_file(&self.0);
    }
}

fn jwt(id: &str) -> String {
    let parts = [
        &format!(r#"{{"alg":"HS256","kid":"{id}"}}"#),
        r#"{"sub":"app","aud":"here","exp":4000000000}"#,
    ];
    let message = parts
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part))
        .join(".");
    let signature = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, id.repeat(32).as_bytes()),
        message.as_bytes(),
    );
    format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

/// Runs the server until the verifier thread, which works in real time, has made `is_done` true.
fn await_verifier(
    world: &mut World,
    client: &mut Client,
    mut is_done: impl FnMut(&mut Client) -> bool,
) {
    for _ in 0..60_000 {
        world.pass(Duration::from_millis(1));
        client.pump();
        if is_done(client) {
            return;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    panic!("the verifier did not answer");
}

#[test]
fn removing_a_signing_key_closes_its_connections() {
    let mut world = with_gateway(Recipe::new(7, 1));
    let keys = KeyFile(
        std::env::temp_dir().join(format!("corewheel-revocation-{}.jwks", std::process::id())),
    );
    keys.trust(&mut world, &["new", "old"]);
    run(&mut world, "ACL SETUSER app on +@all");
    let [mut new, mut old] = ["new", "old"].map(|id| {
        let mut client = world.client();
        client.send(&format!("AUTH {}", jwt(id)));
        await_verifier(&mut world, &mut client, |client| {
            client
                .take_reply()
                .inspect(|reply| assert_eq!(reply.to_string(), "+OK"))
                .is_some()
        });
        client
    });
    keys.trust(&mut world, &["new"]);
    await_verifier(&mut world, &mut old, |client| client.is_closed());
    assert_eq!(world.ask(&mut new, "ACL WHOAMI").to_string(), "\"app\"");
    let mut gateway = world.gateway();
    assert_eq!(
        ["new", "old"].map(|id| world
            .ask(
                &mut gateway,
                &format!("GATEWAY SQL REVOKED app {}", jwt(id))
            )
            .integer()),
        [0, 1]
    );
}

#[test]
fn tokens_are_redacted_in_every_field() {
    let mut world = World::new(Recipe::new(8, 2).set("slowlog-log-slower-than", "0"));
    let mut admin = run(&mut world, "ACL SETUSER app on nopass ~a +get +set +client");
    let mut monitor = run(&mut world, "MONITOR");
    for token in [new_token(&mut world, &mut admin, "ci"), jwt("unknown")] {
        let mut client = run(&mut world, "AUTH app x");
        let long = format!("{}:{token}", "x".repeat(100));
        let mut shown = String::new();
        for command in [
            "AUTH $ x",
            "HELLO 3 $",
            "$ $",
            "CLIENT SETNAME $",
            "GET $",
            "SET a $",
            &format!("SET a {long}"),
            "PING",
        ] {
            shown += &world
                .ask(&mut client, &command.replace('$', &token))
                .to_string();
        }
        for command in [
            &format!("ACL SETUSER app {token}"),
            "ACL LOG",
            "SLOWLOG GET -1",
            "INFO errorstats",
        ] {
            let reply = world.ask(&mut admin, command).to_string();
            assert!(
                reply.contains("(redacted)") || command.starts_with("INFO"),
                "{command}: {reply}"
            );
            shown += &reply;
        }
        world.pass(Duration::from_millis(5));
        monitor.pump();
        let feed = String::from_utf8(monitor.take_bytes()).unwrap();
        assert!(feed.contains(r#""SET" "a" "(redacted)""#), "{feed}");
        assert!(!(shown + &feed).contains(&token[..12]));
    }
}

#[test]
fn rules_name_namespaces_and_roles_stay_within_them() {
    check(&format!(
        r#"
        a> NAMESPACE CREATE Shop
        = :1
        a> ACL SETUSER me on nopass db=shop
        = -ERR Syntax error in a db= rule: there is no namespace 'shop'
        a> ACL SETUSER me on nopass db=Shop,5 role=read-write
        = +OK
        a> ACL SETROLE reader +get ~* (db=Shop +strlen ~*) db=Shop
        = +OK
        a> ACL LIST
        = ["role reader ~* resetchannels db=1 -@all +get (~* resetchannels db=1 -@all +strlen)" … role=read-write resetchannels db=1,5 -@all"]
        b> AUTH me x
        = +OK
        b> GET k
        = {DENIED}
        b> KV.GET k
        = {DENIED}
        b> SELECT 2
        = {DENIED}
        a> NAMESPACE CONFIG Shop name store
        = +OK
        b> SELECT store
        = +OK
        b> SET k v
        = +OK
        b> EVAL "return redis.call('select', 0)" 0
        = -ERR ACL failure in script: No permissions to access database…
        a> ACL SETUSER me role=admin
        = +OK
        b> FLUSHALL
        = {DENIED}
        "#
    ));
}

#[test]
fn a_dropped_namespaces_clients_never_see_its_successor() {
    let removals = [
        "NAMESPACE DROP shop; NAMESPACE CREATE bank => :1",
        "CONFIG SET namespaces '1 name=bank'",
        "CONFIG SET namespaces ''; NAMESPACE CREATE bank => :1",
    ];
    for (seed, removal) in (10..).zip(removals) {
        let mut world = World::new(Recipe::new(seed, 3).set("notify-keyspace-events", "KA"));
        run(
            &mut world,
            "NAMESPACE CREATE shop => :1; NAMESPACE CREATE other => :2; ACL SETROLE tenant db=shop \
             ~* &* +@all",
        );
        for user in [
            format!("own {TENANT} db=1,2"),
            "member on nopass role=tenant".into(),
            "limited on nopass db=shop role=admin".into(),
        ] {
            run(&mut world, &format!("ACL SETUSER {user}"));
        }
        let mut inside = Vec::new();
        for user in ["own", "member", "limited", "default"] {
            for command in [
                "PING",
                "BLPOP list 0",
                "JOB.CLAIM q LEASE 1000 BLOCK 0",
                "SM.WATCH BLOCK 0",
                "MULTI",
            ] {
                inside.push(start(
                    &mut world,
                    &format!("AUTH {user} x; SELECT shop"),
                    command,
                ));
            }
        }
        let mut queued = run(
            &mut world,
            "MULTI; SELECT shop => +QUEUED; GET balance => +QUEUED",
        );
        let mut subscriber = run(&mut world, "AUTH member x; PSUBSCRIBE __keyspace@* => [");
        let mut neighbor = run(&mut world, "SELECT 3");

        run(
            &mut world,
            &format!(
                "SELECT shop; {removal}; SET balance 100; RPUSH list a => :1; JOB.ADD q payload => \
                 :1; LLEN list => :1"
            ),
        );
        for client in &mut inside {
            world.run_until(removal, |_| {
                client.pump();
                client.is_closed()
            });
        }
        assert!(
            world
                .ask(&mut queued, "EXEC")
                .to_string()
                .starts_with("-EXECABORT")
        );
        assert_eq!(
            world.ask(&mut subscriber, "PING").to_string(),
            r#"["pong" ""]"#
        );
        assert_eq!(world.ask(&mut neighbor, "PING").to_string(), "+PONG");
        for user in ["own", "member", "limited"] {
            run(
                &mut world,
                &format!(
                    "AUTH {user} x; SELECT bank => -NOPERM; SELECT 1 => -NOPERM; GET balance => \
                     -NOPERM"
                ),
            );
        }
        run(&mut world, "SELECT bank; JOB.CLAIM q LEASE 1000 => [");
        let kept = if removal.starts_with("NAMESPACE") {
            "+OK"
        } else {
            DENIED
        };
        run(
            &mut world,
            &format!(
                "ACL SETUSER limited db=bank; AUTH limited x; SELECT bank; AUTH own x; SELECT 2 => \
                 {kept}"
            ),
        );
    }
}

#[test]
fn a_drop_outlasts_restarts_and_an_unedited_acl_file() {
    let mut world = durable_world(20, 2, "batch");
    let file = AclFile::new("dropped");
    let lines = format!(
        "user named {TENANT} db=shop\nuser numbered {TENANT} db=1\nrole r +@all db=shop\n\
         user member on nopass role=r\n"
    );
    let all = |world: &mut World, expected: &str| {
        for user in ["named", "numbered", "member"] {
            run(world, &format!("AUTH {user} x; SELECT 1 => {expected}"));
        }
    };
    // The file may name a namespace that is created later.
    file.restart_with(&mut world, &lines);
    run(&mut world, &format!("AUTH named x; SELECT 1 => {DENIED}"));
    restart(&mut world);
    run(&mut world, "NAMESPACE CREATE shop => :1");
    all(&mut world, "+OK");
    restart(&mut world);
    let mut connected = run(&mut world, "AUTH named x; SELECT shop");
    run(&mut world, "ACL LOAD");
    assert_eq!(world.ask(&mut connected, "PING").to_string(), "+PONG");
    all(&mut world, "+OK");

    run(
        &mut world,
        "NAMESPACE DROP shop; ACL LOAD; NAMESPACE CREATE shop => :1",
    );
    all(&mut world, "-NOPERM");
    restart(&mut world);
    all(&mut world, "-NOPERM");
    run(&mut world, "ACL LOAD");
    all(&mut world, "-NOPERM");

    std::fs::write(&file.0, lines.replace("+@all", "+@all -keys")).unwrap();
    run(&mut world, "ACL LOAD; ACL LOAD");
    all(&mut world, "+OK");
}

#[test]
fn replacing_a_namespace_in_the_configuration_revokes_it() {
    let mut world = durable_world(21, 2, "batch");
    let file = AclFile::new("replaced");
    let old = format!("user old {TENANT} db=1\nuser stays {TENANT} db=log\n");
    world.settings_mut().namespaces = "1 name=shop; 2 name=log".parse().unwrap();
    file.restart_with(&mut world, &old);
    run(
        &mut world,
        &format!("ACL SETUSER stored {TENANT} db=shop; AUTH old x; SELECT shop"),
    );

    world.settings_mut().namespaces = "1 name=bank; 2 name=log max-keys=5".parse().unwrap();
    for _ in 0..2 {
        file.restart_with(&mut world, &format!("{old}user new {TENANT} db=1\n"));
        run(
            &mut world,
            &format!("AUTH old x; SELECT bank => {DENIED}; AUTH stored x; SELECT bank => {DENIED}"),
        );
        run(
            &mut world,
            "AUTH new x; SELECT bank; AUTH stays x; SELECT log",
        );
    }
}
