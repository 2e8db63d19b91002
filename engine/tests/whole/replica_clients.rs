//! Client-visible behavior of a replica. Its primary is unreachable here; `ci/conformance` tests
//! the replication itself.

use simulation::{Recipe, World, play};
use std::time::Duration;

#[test]
fn replica_is_read_only() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(3, cores));
        play(
            &mut world,
            r#"
            a> SET k v
            = +OK
            a> MULTI
            = +OK
            a> SET k queued
            = +QUEUED
            b> REPLICAOF leader 70000
            = -ERR Invalid master port
            b> REPLICAOF leader 6379
            = +OK
            b> SLAVEOF leader 6379
            = +OK Already connected to specified master
            b> CONFIG GET replicaof
            = ["replicaof" "leader 6379"]
            b> ROLE
            = ["slave" "leader" :6379 "connect" :-1]
            a> EXEC
            = -EXECABORT Transaction discarded because of: READONLY You can't write against a read only replica.
            a> MSET k v l w
            = -READONLY You can't write against a read only replica.
            a> FLUSHALL
            = -READONLY You can't write against a read only replica.
            a> NAMESPACE DROP 0
            = -READONLY You can't write against a read only replica.
            a> NAMESPACE ERASE 0 k
            = -READONLY You can't write against a read only replica.
            a> FUNCTION FLUSH
            = -READONLY You can't write against a read only replica.
            a> GET k
            = "v"
            a> WAIT 0 0
            = -ERR WAIT cannot be used with replica instances. …
            a> FAILOVER
            = -ERR FAILOVER is not valid when server is a replica.
            a> CONFIG SET replicaof ""
            = -ERR CONFIG SET failed (possibly related to argument 'replicaof') - can't set immutable config
            a> CONFIG SET replica-serve-stale-data no
            = +OK
            a> GET k
            = -MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.
            a> CONFIG SET replica-serve-stale-data yes replica-read-only no
            = +OK
            a> SET k mine
            = +OK
            a> CONFIG SET replica-read-only yes
            = +OK
            a> REPLICAOF NO ONE
            = +OK
            a> SET k again
            = +OK
            a> ROLE
            = ["master" :0 []]
            a> REPLICAOF leader 6379
            = +OK
            a> MULTI
            = +OK
            a> PING before
            = +QUEUED
            a> SLAVEOF NO ONE
            = +QUEUED
            a> ROLE
            = +QUEUED
            a> CONFIG GET replicaof
            = +QUEUED
            a> PING behind
            = +QUEUED
            a> EXEC
            = ["before" +OK ["master" :0 []] ["replicaof" ""] "behind"]
            "#,
        );
    }
}

#[test]
fn replica_hides_expired_keys_without_deleting_them() {
    let mut world = World::new(Recipe::new(4, 2));
    let mut client = world.client();
    for index in 0..20 {
        assert_eq!(
            world
                .ask(&mut client, &format!("SET k:{index} v PX 100"))
                .to_string(),
            "+OK"
        );
    }
    assert_eq!(
        world.ask(&mut client, "REPLICAOF leader 6379").to_string(),
        "+OK"
    );
    world.pass(Duration::from_secs(2));
    for index in 0..20 {
        assert_eq!(
            world
                .ask(&mut client, &format!("EXISTS k:{index}"))
                .integer(),
            0
        );
    }
    assert_eq!(
        world.ask(&mut client, "DBSIZE").integer(),
        20,
        "the primary has not deleted them"
    );
    assert_eq!(
        world.ask(&mut client, "REPLICAOF NO ONE").to_string(),
        "+OK"
    );
    world.pass(Duration::from_secs(1));
    assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 0);
}

#[test]
fn replicaof_unblocks_blocked_clients() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(5, cores));
        let mut waiting = world.client();
        let mut client = world.client();
        waiting.send("BLPOP a b c 0");
        world.pass(Duration::from_millis(10));
        assert_eq!(
            world.ask(&mut client, "REPLICAOF leader 6379").to_string(),
            "+OK"
        );
        assert!(
            world
                .reply(&mut waiting)
                .to_string()
                .starts_with("-UNBLOCKED force unblock"),
            "{cores} cores"
        );
    }
}
