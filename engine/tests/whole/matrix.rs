//! Who may run what: every command of the table by every role, and by whoever is let into one database only, as `matrix.table` says. A command
//! that nobody has decided about fails here.

use shards::command::{COMMANDS_BY_NUMBER, Command, Flags, Handler};
use simulation::{Client, Recipe, Value, World};
use std::collections::BTreeMap;

/// One command a line, behind it which databases it reaches, and the roles that may run it.
const TABLE: &str = include_str!("matrix.table");

const ROLES: [&str; 4] = ["admin", "operator", "read-write", "read-only"];

/// Users who may do everything, in one database. Requests are sent to database 0, and name no other.
const BOUND: [(&str, &str); 2] = [("inside", "db=0"), ("outside", "db=1")];

/// Everything that can be run, in the order of names.
fn commands() -> BTreeMap<&'static str, &'static Command> {
    let all = COMMANDS_BY_NUMBER.iter().filter(|command| !matches!(command.handler, Handler::Container));
    all.map(|command| (command.full_name, *command)).collect()
}

/// A request with as many arguments as a command needs, all of them something that a database, a count or a key may be called.
fn request(command: &Command) -> String {
    let mut words: Vec<&str> = command.full_name.split('|').collect();
    words.resize(words.len().max(usize::from(command.arity.unsigned_abs())), "0");
    words.join(" ")
}

/// A server with a user for each role, those of one database, another who may do nothing, and a client that may do everything.
fn world() -> (World, Client) {
    let mut world = World::new(Recipe::new(7, 2));
    let mut admin = world.client();
    for role in ROLES {
        assert_eq!(world.ask(&mut admin, &format!("ACL SETUSER {role} on nopass role={role}")).to_string(), "+OK");
    }
    for (user, rule) in BOUND {
        assert_eq!(world.ask(&mut admin, &format!("ACL SETUSER {user} on nopass +@all ~* &* {rule}")).to_string(), "+OK");
    }
    assert_eq!(world.ask(&mut admin, "ACL SETUSER nothing on nopass").to_string(), "+OK");
    (world, admin)
}

/// Which databases a request reaches, as those find who are let into one.
fn reach(may: [bool; 2]) -> &'static str {
    match may {
        [true, true] => "none",
        [true, false] => "one",
        [false, false] => "all",
        [false, true] => "another",
    }
}

#[test]
fn every_command_is_decided_for_every_role_and_database() {
    let (mut world, mut admin) = world();
    let found: Vec<String> = commands()
        .into_iter()
        .map(|(name, command)| {
            let mut may = |user: &str| world.ask(&mut admin, &format!("ACL DRYRUN {user} {}", request(command))).to_string() == "+OK";
            let reach = reach(BOUND.map(|(user, _)| may(user)));
            let roles: Vec<&str> = ROLES.into_iter().filter(|role| may(role)).collect();
            format!("{name:<33}{reach:<5}{}", roles.join(" ")).trim_end().to_owned()
        })
        .collect();
    let decided: Vec<&str> = TABLE.lines().filter(|line| !line.starts_with('#')).collect();
    let undecided: Vec<&String> = found.iter().filter(|line| !decided.contains(&line.as_str())).collect();
    let stale: Vec<&&str> = decided.iter().filter(|line| !found.iter().any(|found| found == **line)).collect();
    assert!(
        undecided.is_empty() && stale.is_empty(),
        "matrix.table says who may run what, and this is not what it says:\n{}\ninstead of\n{}",
        undecided.iter().map(|line| format!("  {line}\n")).collect::<String>(),
        stale.iter().map(|line| format!("  {line}\n")).collect::<String>(),
    );
}

#[test]
fn what_is_not_allowed_is_refused_when_it_is_run() {
    let (mut world, mut admin) = world();
    for user in ROLES.into_iter().chain(BOUND.map(|(user, _)| user)).chain(["nothing"]) {
        let mut client = world.client();
        assert_eq!(world.ask(&mut client, &format!("AUTH {user} x")).to_string(), "+OK");
        for (name, command) in commands() {
            let line = request(command);
            if world.ask(&mut admin, &format!("ACL DRYRUN {user} {line}")).to_string() == "+OK" {
                assert!(user != "nothing" || command.flags.has(Flags::NO_AUTH), "{name} is allowed to everybody");
                continue;
            }
            let told = world.ask(&mut client, &line);
            assert!(matches!(&told, Value::Error(why) if why.contains("NOPERM ")), "{user}: {line}: {told}");
        }
    }
}

#[test]
fn a_stranger_may_only_say_who_it_is() {
    let mut world = World::new(Recipe::new(8, 2).set("requirepass", "secret"));
    let mut stranger = world.client();
    for (_, command) in commands().into_iter().filter(|(_, command)| !command.flags.has(Flags::NO_AUTH)) {
        let told = world.ask(&mut stranger, &request(command));
        // As in Redis, a longer request closes an unauthenticated connection.
        if command.arity.unsigned_abs() > 10 {
            assert_eq!(told.to_string(), "-ERR Protocol error: unauthenticated multibulk length");
            stranger = world.client();
            continue;
        }
        assert!(matches!(&told, Value::Error(why) if why.contains("NOAUTH ")), "{}: {told}", command.full_name);
    }
}
