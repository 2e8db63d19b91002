//! Authentication: tokens alongside passwords, token expiry, and lockout after failed logins.

use simulation::{Client, Recipe, Value, World, check, play};
use std::time::Duration;

/// A server whose default user has a password, and an authenticated client.
fn world(recipe: Recipe) -> (World, Client) {
    let mut world = World::new(recipe.set("requirepass", "secret"));
    let mut admin = world.client();
    assert_eq!(world.ask(&mut admin, "AUTH secret").to_string(), "+OK");
    (world, admin)
}

/// Creates a token for the user `app`.
fn token(world: &mut World, admin: &mut Client, rest: &str) -> String {
    match world.ask(admin, &format!("ACL ADDTOKEN app {rest}")) {
        Value::Bulk(bytes) => String::from_utf8(bytes).unwrap(),
        other => panic!("no token: {other}"),
    }
}

#[test]
fn token_authenticates_until_revoked() {
    let (mut world, mut admin) = world(Recipe::new(1, 3));
    assert_eq!(
        world
            .ask(&mut admin, "ACL SETUSER app on ~* +get +acl|whoami")
            .to_string(),
        "+OK"
    );
    let first = token(&mut world, &mut admin, "ci");
    let second = token(&mut world, &mut admin, "cron");
    for login in [
        format!("AUTH {first}"),
        format!("AUTH app {first}"),
        format!("HELLO 2 AUTH app {second}"),
    ] {
        let mut client = world.client();
        assert!(
            !matches!(world.ask(&mut client, &login), Value::Error(_)),
            "{login}"
        );
        assert_eq!(world.ask(&mut client, "ACL WHOAMI").to_string(), "\"app\"");
    }
    let user_info = world.ask(&mut admin, "ACL GETUSER app").to_string();
    assert!(
        user_info.ends_with("\"tokens\" [\"ci\" \"cron\"]]"),
        "{user_info}"
    );
    let acl_list = world.ask(&mut admin, "ACL LIST").to_string();
    assert!(
        acl_list.contains(" token=ci:")
            && !acl_list.contains(&first)
            && !acl_list.contains(&first[4..]),
        "{acl_list}"
    );
    assert_eq!(
        world.ask(&mut admin, "ACL DELTOKEN app ci").to_string(),
        ":1"
    );
    assert_eq!(
        world.ask(&mut admin, "ACL DELTOKEN app ci").to_string(),
        ":0"
    );
    let mut client = world.client();
    assert!(
        world
            .ask(&mut client, &format!("AUTH {first}"))
            .to_string()
            .starts_with("-WRONGPASS")
    );
    assert!(
        world
            .ask(&mut client, &format!("AUTH default {second}"))
            .to_string()
            .starts_with("-WRONGPASS"),
        "the token belongs to another user"
    );
    assert_eq!(
        world
            .ask(&mut client, &format!("AUTH {second}"))
            .to_string(),
        "+OK"
    );
    // `resetpass` also removes all tokens.
    assert_eq!(
        world
            .ask(&mut admin, "ACL SETUSER app resetpass")
            .to_string(),
        "+OK"
    );
    world.closed(&mut client);
    client = world.client();
    assert!(
        world
            .ask(&mut client, &format!("AUTH {second}"))
            .to_string()
            .starts_with("-WRONGPASS")
    );
}

#[test]
fn token_expiry_closes_its_connections() {
    let (mut world, mut admin) = world(Recipe::new(2, 2));
    assert_eq!(
        world
            .ask(&mut admin, "ACL SETUSER app on >pw ~* +get")
            .to_string(),
        "+OK"
    );
    let token = token(&mut world, &mut admin, "ci EX 100");
    let mut short = world.client();
    let mut long = world.client();
    let mut other = world.client();
    assert_eq!(
        world.ask(&mut short, &format!("AUTH {token}")).to_string(),
        "+OK"
    );
    assert_eq!(
        world.ask(&mut long, &format!("AUTH {token}")).to_string(),
        "+OK"
    );
    assert_eq!(world.ask(&mut long, "AUTH app pw").to_string(), "+OK");
    world.pass(Duration::from_secs(95));
    assert_eq!(world.ask(&mut short, "GET a").to_string(), "nil");
    world.pass(Duration::from_secs(10));
    world.closed(&mut short);
    assert_eq!(
        world.ask(&mut long, "GET a").to_string(),
        "nil",
        "a password login does not expire"
    );
    assert!(
        world
            .ask(&mut other, &format!("AUTH {token}"))
            .to_string()
            .starts_with("-WRONGPASS")
    );
}

#[test]
fn tokens_are_named_and_defined_by_rules() {
    let rule = format!("token=ci:{}", "ab".repeat(32));
    check(&format!(
        "
        a> ACL SETUSER app on {rule} {rule}:99
        = +OK
        a> ACL LIST
        = [\"user app on sanitize-payload {rule}:99 resetchannels -@all\" …
        a> ACL SETUSER app token=ci:short
        = -ERR Error in ACL SETUSER modifier 'token=ci:short': A token must have the form …
        a> ACL ADDTOKEN nobody ci
        = -ERR There is no such user
        a> ACL ADDTOKEN app a,b
        = -ERR Token names must be …
        a> ACL ADDTOKEN app ci EX 0
        = -ERR invalid expire time in 'acl|addtoken' command
        a> ACL ADDTOKEN app ci PX 5
        = -ERR syntax error
        "
    ));
}

#[test]
fn repeated_login_failures_cause_a_lockout() {
    let recipe = Recipe::new(3, 2)
        .set("login-failures-max", "3")
        .set("login-lockout", "60")
        .set("requirepass", "secret");
    let mut world = World::new(recipe);
    play(
        &mut world,
        "
        a> AUTH secret
        = +OK
        a> ACL SETUSER app on >pw +@all ~*
        = +OK
        b> AUTH app 1
        = -WRONGPASS …
        b> AUTH app 2
        = -WRONGPASS …
        b> AUTH app pw
        = +OK
        c> AUTH app 1
        = -WRONGPASS …
        c> HELLO 3 AUTH app 2
        = -WRONGPASS …
        d> AUTH app 3
        = -WRONGPASS …
        d> AUTH app pw
        = -LOCKED too many failed logins, try again in 60 seconds
        d> AUTH default secret
        = +OK
        b> GET a
        = nil
        ",
    );
    world.pass(Duration::from_secs(61));
    play(&mut world, "e> AUTH app pw\n= +OK");
}
