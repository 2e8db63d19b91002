//! Imports from another system.

use super::{check, host};

const LOADED: &str = "
    KV.IMPORT BEGIN source => [1 0]
    KV.INGEST LEASE 7 2000 => 1
    KV.INGEST LOAD 50 PUT a 1 10 20 3 0 => 50
    KV.INGEST LOAD 50 PUT b 2 30 50 2 7 => 50
    KV.IMPORT LOADED => [50 1]";

#[test]
fn keys_keep_their_revisions_and_later_ones_continue_above() {
    let mut host = host(LOADED);
    host.restart();
    check(
        &mut host,
        "KV.IMPORT BEGIN source => [50 1]
        KV.INGEST APPLY 51 PUT a 9 10 51 4 0 PUT c 3 51 51 1 7 => 51
        KV.INGEST APPLY 52 DEL b => 52
        KV.IMPORT END => [52 1]
        KV.GET a => [a 9 10 51 4 0]
        KV.GET b REV 51 => [b 2 30 50 2 7]
        KV.WATCH b FROM 50 => COMPACTED 51
        KV.PUT a 0 => [53 nil]
        LEASE.REVOKE 7 => [54 1]
        KV.INGEST APPLY 55 DEL a => ERR no import",
    );
}

#[test]
fn a_watch_cannot_start_at_a_revision_whose_changes_are_unknown() {
    check(
        &mut host(LOADED),
        "KV.IMPORT END => [51 1]\nKV.WATCH b FROM 50 => COMPACTED 51\nKV.PUT b 1 => [52 nil]",
    );
}

#[test]
fn the_store_makes_no_revision_of_its_own_until_the_end() {
    let mut host = host(LOADED);
    for write in [
        "KV.PUT a 1",
        "KV.DEL a",
        "KV.TXN THEN PUT a 1",
        "KV.INCR n",
        "LEASE.GRANT 5",
        "LEASE.REVOKE 7",
        "LOCK.ACQUIRE l 7",
    ] {
        check(&mut host, &format!("{write} => IMPORTING"));
    }
    host.advance(9000);
    assert!(host.run("KV.STATUS").contains("importing=1"));
    check(&mut host, "KV.IMPORT END => [51 1]");
    assert!(host.run("KV.STATUS").contains("importing=0"));
    host.advance(1900);
    check(&mut host, "KV.GET b => [b 2 30 50 2 7]");
    host.advance(200);
    check(&mut host, "KV.GET b => nil");
}

#[test]
fn a_change_that_does_not_fit_changes_nothing() {
    check(
        &mut host(LOADED),
        "KV.IMPORT BEGIN other => ERR an import from source
        KV.INGEST APPLY 52 DEL a => ERR revision 52 does not follow
        KV.INGEST APPLY 51 DEL a DEL x => DIVERGED
        KV.INGEST APPLY 51 PUT a 9 51 51 1 0 => DIVERGED
        KV.INGEST LOAD 49 => ERR cannot load
        KV.INGEST LOAD 60 DEL a PUT c 1 61 61 1 0 => ERR
        KV.INGEST LOAD 60 DEL a PUT c 1 2 2 1 8 => NOLEASE
        KV.INGEST LEASE 7 0 => 1
        KV.GET a => [a 1 10 20 3 0]
        KV.IMPORT BEGIN source => [50 1]",
    );
}

#[test]
fn an_unfinished_load_can_only_be_discarded() {
    check(
        &mut host(LOADED),
        "KV.INGEST LOAD 60 DEL b => 60
        KV.INGEST LEASE 7 0 => 0
        KV.INGEST APPLY 61 DEL a => ERR revision 61 does not follow
        KV.IMPORT END => ERR the copy is incomplete;
        KV.IMPORT ABORT => [60 0]
        KV.PUT a 1 => [2 nil]
        KV.IMPORT ABORT => ERR no import
        KV.IMPORT BEGIN source => ERR an import needs an empty namespace,",
    );
}
