//! Checks every command against `matrix.table`, for each role and for users confined to one
//! database. A command that is missing from the table fails the test.

use shards::command::{COMMANDS_BY_NUMBER, Command, Flags, Handler};
use simulation::{Client, Recipe, Value, World};
use std::collections::BTreeMap;

/// One line per command: its name, the databases it accesses, and the roles that may run it.
const TABLE: &str = include_str!("matrix.table");

const ROLES: [&str; 4] = ["admin", "operator", "read-write", "read-only"];

/// Users with all permissions in a single database. Requests run in database 0 and name no other.
const CONFINED: [(&str, &str); 2] = [("inside", "db=0"), ("outside", "db=1")];

/// All runnable commands, sorted by name.
fn commands() -> BTreeMap<&'static str, &'static Command> {
    let all = COMMANDS_BY_NUMBER
        .iter()
        .filter(|command| !matches!(command.handler, Handler::Container));
    all.map(|command| (command.full_name, *command)).collect()
}

/// A request with the minimum number of arguments. Each is `0`, which is valid as a database, a
/// count or a key.
fn request(command: &Command) -> String {
    let mut args: Vec<&str> = command.full_name.split('|').collect();
    args.resize(
        args.len().max(usize::from(command.arity.unsigned_abs())),
        "0",
    );
    args.join(" ")
}

/// A server with one user per role, the confined users and a user without permissions. Also returns
/// an administrator's connection.
fn world() -> (World, Client) {
    let mut world = World::new(Recipe::new(7, 2));
    let mut admin = world.client();
    for role in ROLES {
        assert_eq!(
            world
                .ask(
                    &mut admin,
                    &format!("ACL SETUSER {role} on nopass role={role}")
                )
                .to_string(),
            "+OK"
        );
    }
    for (user, rule) in CONFINED {
        assert_eq!(
            world
                .ask(
                    &mut admin,
                    &format!("ACL SETUSER {user} on nopass +@all ~* &* {rule}")
                )
                .to_string(),
            "+OK"
        );
    }
    assert_eq!(
        world
            .ask(&mut admin, "ACL SETUSER nothing on nopass")
            .to_string(),
        "+OK"
    );
    (world, admin)
}

/// Which databases a request accesses, inferred from which confined users may run it.
fn scope(is_allowed: [bool; 2]) -> &'static str {
    match is_allowed {
        [true, true] => "none",
        [true, false] => "one",
        [false, false] => "all",
        [false, true] => "another",
    }
}

#[test]
fn permissions_match_the_matrix() {
    let (mut world, mut admin) = world();
    let found: Vec<String> = commands()
        .into_iter()
        .map(|(name, command)| {
            let mut is_allowed = |user: &str| {
                world
                    .ask(
                        &mut admin,
                        &format!("ACL DRYRUN {user} {}", request(command)),
                    )
                    .to_string()
                    == "+OK"
            };
            let scope = scope(CONFINED.map(|(user, _)| is_allowed(user)));
            let roles: Vec<&str> = ROLES.into_iter().filter(|role| is_allowed(role)).collect();
            format!("{name:<33}{scope:<5}{}", roles.join(" "))
                .trim_end()
                .to_owned()
        })
        .collect();
    let listed: Vec<&str> = TABLE
        .lines()
        .filter(|line| !line.starts_with('#'))
        .collect();
    let unlisted: Vec<&String> = found
        .iter()
        .filter(|line| !listed.contains(&line.as_str()))
        .collect();
    let stale: Vec<&&str> = listed
        .iter()
        .filter(|line| !found.iter().any(|found| found == **line))
        .collect();
    assert!(
        unlisted.is_empty() && stale.is_empty(),
        "the permissions differ from matrix.table:\n{}\ninstead of\n{}",
        unlisted
            .iter()
            .map(|line| format!("  {line}\n"))
            .collect::<String>(),
        stale
            .iter()
            .map(|line| format!("  {line}\n"))
            .collect::<String>(),
    );
}

#[test]
fn commands_denied_by_dryrun_are_rejected() {
    let (mut world, mut admin) = world();
    for user in ROLES
        .into_iter()
        .chain(CONFINED.map(|(user, _)| user))
        .chain(["nothing"])
    {
        let mut client = world.client();
        assert_eq!(
            world
                .ask(&mut client, &format!("AUTH {user} x"))
                .to_string(),
            "+OK"
        );
        for (name, command) in commands() {
            let line = request(command);
            if world
                .ask(&mut admin, &format!("ACL DRYRUN {user} {line}"))
                .to_string()
                == "+OK"
            {
                assert!(
                    user != "nothing" || command.flags.has(Flags::NO_AUTH),
                    "{name} is allowed without permissions"
                );
                continue;
            }
            let reply = world.ask(&mut client, &line);
            std::assert_matches!(
                &reply,
                Value::Error(why) if why.contains("NOPERM "),
                "{user}: {line}: {reply}"
            );
        }
    }
}

#[test]
fn unauthenticated_client_can_only_authenticate() {
    let mut world = World::new(Recipe::new(8, 2).set("requirepass", "secret"));
    let mut anonymous = world.client();
    for (_, command) in commands()
        .into_iter()
        .filter(|(_, command)| !command.flags.has(Flags::NO_AUTH))
    {
        // As in Redis, a longer request closes an unauthenticated connection. Bytes after its
        // header would make that a reset, which can lose the reply.
        if command.arity.unsigned_abs() > 10 {
            anonymous.send_bytes(format!("*{}\r\n", command.arity.unsigned_abs()).as_bytes());
            assert_eq!(
                world.reply(&mut anonymous).to_string(),
                "-ERR Protocol error: unauthenticated multibulk length"
            );
            world.closed(&mut anonymous);
            anonymous = world.client();
            continue;
        }
        let reply = world.ask(&mut anonymous, &request(command));
        std::assert_matches!(&reply, Value::Error(why) if why.contains("NOAUTH "), "{}: {reply}",
            command.full_name);
    }
}
