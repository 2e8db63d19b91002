//! ACL users and roles. Tests also run on several cores, so that an administrator and the affected
//! client are rarely on the same one.

mod revocation;

use simulation::{Recipe, World, play};

/// Runs a script on one, two and three cores, with different seeds.
#[track_caller]
fn check(script: &str) {
    for (seed, cores) in [(1, 1), (2, 3), (3, 3), (4, 2)] {
        play(&mut World::new(Recipe::new(seed, cores)), script);
    }
}

#[test]
fn user_is_limited_by_its_rules() {
    check(
        r#"
        a> ACL SETUSER worker on >pw ~job:* %R~conf:* +@read +set +mset +select|1 -@dangerous
        = +OK
        b> AUTH worker wrong
        = -WRONGPASS invalid username-password pair or user is disabled.
        b> AUTH worker pw
        = +OK
        b> ACL WHOAMI
        = -NOPERM User worker has no permissions to run the 'acl|whoami' command
        b> SET job:1 x
        = +OK
        b> GET job:1
        = "x"
        b> GET conf:1
        = nil
        b> SET conf:1 x
        = -NOPERM No permissions to access a key
        b> MSET job:1 a job:2 b job:3 c conf:4 d
        = -NOPERM No permissions to access a key
        b> MSET job:1 a job:2 b job:3 c job:4 d
        = +OK
        b> MGET job:1 job:2 job:3 job:4
        = ["a" "b" "c" "d"]
        b> DEL job:1
        = -NOPERM User worker has no permissions to run the 'del' command
        b> KEYS *
        = -NOPERM User worker has no permissions to run the 'keys' command
        b> SELECT 1
        = +OK
        b> SELECT 0
        = -NOPERM User worker has no permissions to run the 'select' command
        a> ACL SETUSER worker +del
        = +OK
        b> DEL job:1
        = :0
        a> ACL SETUSER worker off
        = +OK
        b> DEL job:1
        = :0
        c> AUTH worker pw
        = -WRONGPASS invalid username-password pair or user is disabled.
        b> RESET
        = +RESET
        b> ACL WHOAMI
        = "default"
        "#,
    );
}

#[test]
fn pipelined_requests_are_authorized_individually() {
    let mut world = World::new(Recipe::new(3, 3));
    let mut a = world.client();
    let mut b = world.client();
    world.ask(&mut a, "ACL SETUSER me on nopass ~a* +set +get");
    for line in [
        "AUTH me x",
        "SET a1 1",
        "SET b1 1",
        "GET a1",
        "AUTH default x",
        "GET b1",
    ] {
        b.send(line);
    }
    let replies: Vec<String> = (0..6).map(|_| world.reply(&mut b).to_string()).collect();
    assert_eq!(
        replies,
        [
            "+OK",
            "+OK",
            "-NOPERM No permissions to access a key",
            "\"1\"",
            "+OK",
            "nil"
        ]
    );
}

#[test]
fn deleting_a_user_closes_its_connections() {
    check(
        r#"
        a> ACL SETUSER one on nopass +@all ~* &*
        = +OK
        a> ACL SETUSER two on nopass +@all ~* &*
        = +OK
        b> AUTH one x
        = +OK
        c> AUTH two x
        = +OK
        a> ACL USERS
        = ["default" "one" "two"]
        a> ACL DELUSER one nobody
        = :1
        b> PING
        = CLOSED
        c> ACL DELUSER two
        = :1
        c> PING
        = CLOSED
        a> ACL DELUSER default
        = -ERR The 'default' user cannot be removed
        a> ACL SETUSER one on nopass
        = +OK
        a> CLIENT KILL USER nobody
        = -ERR No such user 'nobody'
        d> AUTH one x
        = +OK
        a> CLIENT KILL USER one
        = :1
        d> PING
        = CLOSED
        a> PING
        = +PONG
        "#,
    );
}

#[test]
fn getuser_and_list_show_the_rules() {
    check(
        r#"
        a> ACL SETUSER u
        = +OK
        a> ACL GETUSER u
        = ["flags" ["off" "sanitize-payload"] "passwords" [] "commands" "-@all" "keys" "" "channels" "" "selectors" []]
        a> ACL SETUSER u on >pw ~a* %R~b &c +get (~d +set) ( %W~e +@write )
        = +OK
        a> ACL GETUSER u
        = ["flags" ["on" "sanitize-payload"] "passwords" ["30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4"] "commands" "-@all +get" "keys" "~a* %R~b" "channels" "&c" "selectors" [["commands" "-@all +set" "keys" "~d" "channels" ""] ["commands" "-@all +@write" "keys" "%W~e" "channels" ""]]]
        a> ACL GETUSER nobody
        = nil
        a> ACL SETUSER u <pw nopass
        = +OK
        a> ACL SETUSER u reset
        = +OK
        a> ACL LIST
        = ["user default on nopass sanitize-payload ~* &* +@all" "user u off sanitize-payload resetchannels -@all"]
        a> ACL SETUSER "u u"
        = -ERR Usernames can't contain spaces or null characters
        a> ACL SETUSER u +nothing
        = -ERR Error in ACL SETUSER modifier '+nothing': Unknown command or category name in ACL
        a> ACL SETUSER u +get <pw
        = -ERR Error in ACL SETUSER modifier '<pw': The password you are trying to remove from the user does not exist
        a> ACL SETUSER u #12
        = -ERR Error in ACL SETUSER modifier '#12': The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters
        a> ACL SETUSER u (+get ~a
        = -ERR Unmatched parenthesis in acl selector starting at '(+get'.
        a> ACL GETUSER u
        = ["flags" ["off" "sanitize-payload"] "passwords" [] "commands" "-@all" …
        a> CONFIG SET acl-pubsub-default allchannels
        = +OK
        b> ACL SETUSER v
        = +OK
        b> ACL GETUSER v
        = ["flags" ["off" "sanitize-payload"] "passwords" [] "commands" "-@all" "keys" "" "channels" "&*" "selectors" []]
        b> ACL SAVE
        = -ERR This Redis instance is not configured to use an ACL file. …
        "#,
    );
}

#[test]
fn denials_are_logged_and_counted() {
    check(
        r#"
        a> ACL SETUSER me on >pw ~a +get +acl|whoami
        = +OK
        b> AUTH me pw
        = +OK
        b> GET b
        = -NOPERM No permissions to access a key
        b> GET b
        = -NOPERM No permissions to access a key
        b> SET a 1
        = -NOPERM User me has no permissions to run the 'set' command
        c> AUTH me no
        = -WRONGPASS …
        a> ACL LOG 2
        = [["count" :1 "reason" "auth" "context" "toplevel" "object" "AUTH" "username" "me" "age-seconds" "…" "client-info" "id=… cmd=auth user=default …" "entry-id" :2 "timestamp-created" :… "timestamp-last-updated" :…] ["count" :1 "reason" "command" "context" "toplevel" "object" "set" "username" "me" …
        a> ACL LOG
        = …"count" :2 "reason" "key" "context" "toplevel" "object" "b" "username" "me" "age-seconds" "…" "client-info" "id=… cmd=get user=me …" "entry-id" :0 …
        a> CONFIG SET acllog-max-len 1
        = +OK
        b> SET a 1
        = -NOPERM User me has no permissions to run the 'set' command
        a> ACL LOG RESET
        = +OK
        a> ACL LOG
        = []
        a> ACL LOG x
        = -ERR value is not an integer or out of range
        a> INFO stats
        = "…acl_access_denied_auth:1…acl_access_denied_cmd:2…acl_access_denied_key:2…acl_access_denied_channel:0…"
        "#,
    );
}

#[test]
fn dryrun_checks_another_users_permissions() {
    check(
        r#"
        a> ACL SETUSER me +@all -@dangerous %R~read* %W~write*
        = +OK
        a> ACL DRYRUN me GET read
        = +OK
        a> ACL DRYRUN me GET write
        = "User me has no permissions to access the \'write\' key"
        a> ACL DRYRUN me KEYS *
        = "User me has no permissions to run the \'keys\' command"
        a> ACL DRYRUN me SET write
        = -ERR wrong number of arguments for 'set' command
        a> ACL DRYRUN me nothing
        = -ERR Command 'nothing' not found
        a> ACL DRYRUN nobody GET read
        = -ERR User 'nobody' not found
        a> ACL GENPASS 5 6
        = -ERR unknown subcommand or wrong number of arguments for 'GENPASS'. Try ACL HELP.
        "#,
    );
}

#[test]
fn new_password_spares_authenticated_connections() {
    check(
        r#"
        a> CONFIG SET requirepass pw
        = +OK
        b> PING
        = -NOAUTH Authentication required.
        a> PING
        = +PONG
        a> CONFIG SET requirepass (hidden)
        = +OK
        b> AUTH (hidden)
        = -WRONGPASS …
        a> ACL SETUSER default nopass
        = +OK
        b> PING
        = +PONG
        a> ACL SETUSER default off
        = +OK
        b> PING
        = -NOAUTH Authentication required.
        a> PING
        = +PONG
        a> ACL SETUSER default on
        = +OK
        a> CONFIG SET requirepass ""
        = +OK
        b> AUTH x
        = -ERR AUTH <password> called without any password configured …
        "#,
    );
}

#[test]
fn transaction_is_authorized_at_queueing_and_exec() {
    check(
        r#"
        a> ACL SETUSER me on nopass ~a* +@all -incr
        = +OK
        b> AUTH me x
        = +OK
        b> MULTI
        = +OK
        b> INCR a1
        = -NOPERM User me has no permissions to run the 'incr' command
        b> EXEC
        = -EXECABORT Transaction discarded because of previous errors.
        b> MULTI
        = +OK
        b> SET a1 1
        = +QUEUED
        b> APPEND a2 2
        = +QUEUED
        b> PING
        = +QUEUED
        b> GET a1
        = +QUEUED
        a> ACL SETUSER me -append
        = +OK
        b> EXEC
        = [+OK -NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer allowed for the following reason: no permission to execute the command or subcommand +PONG "1"]
        a> ACL LOG 1
        = [["count" :1 "reason" "command" "context" "multi" "object" "append" "username" "me" …
        a> GET a2
        = nil
        "#,
    );
}

#[test]
fn script_has_its_callers_permissions() {
    check(
        r#"
        a> ACL SETUSER me on nopass ~a* +eval +get +set +multi +exec
        = +OK
        b> AUTH me x
        = +OK
        b> EVAL "return redis.call('set', KEYS[1], ARGV[1])" 1 a1 x
        = +OK
        b> EVAL "return redis.call('get', 'b1')" 0
        = -ERR ACL failure in script: No permissions to access a key…
        b> EVAL "return redis.pcall('del', 'a1')" 0
        = -ERR ACL failure in script: User me has no permissions to run the 'del' command…
        b> EVAL "return {redis.acl_check_cmd('get', 'a1'), redis.acl_check_cmd('get', 'b1')}" 0
        = [:1 nil]
        b> EVAL "return 1" 1 b1
        = -NOPERM No permissions to access a key
        a> ACL LOG 2
        = [["count" :1 "reason" "key" "context" "toplevel" "object" "b1" … ["count" :1 "reason" "command" "context" "lua" "object" "del" "username" "me" …
        a> EVAL "return redis.call('del', 'a1')" 0
        = :1
        "#,
    );
}

#[test]
fn sort_patterns_require_access_to_all_keys() {
    check(
        r#"
        a> RPUSH list 2 1
        = :2
        a> ACL SETUSER me on nopass (+sort ~list ~w*)
        = +OK
        b> AUTH me x
        = +OK
        b> SORT list
        = ["1" "2"]
        b> SORT list BY w*
        = -ERR BY option of SORT denied due to insufficient ACL permissions.
        b> SORT list GET w*
        = -ERR GET option of SORT denied due to insufficient ACL permissions.
        a> ACL SETUSER me (+sort ~list %R~*)
        = +OK
        b> SORT list BY w*
        = ["1" "2"]
        "#,
    );
}

#[test]
fn losing_channel_access_closes_subscribers() {
    check(
        r#"
        a> ACL SETUSER me on nopass +@all &news &bar:*
        = +OK
        b> AUTH me x
        = +OK
        b> SUBSCRIBE other
        = -NOPERM No permissions to access a channel
        b> PSUBSCRIBE bar:1
        = -NOPERM No permissions to access a channel
        b> PUBLISH news hello
        = :0
        b> SPUBLISH other hello
        = -NOPERM No permissions to access a channel
        b> SUBSCRIBE news
        = ["subscribe" "news" :1]
        a> ACL SETUSER me &more
        = +OK
        b> PING
        = ["pong" ""]
        a> ACL SETUSER me resetchannels &more
        = +OK
        b> PING
        = CLOSED
        "#,
    );
}

#[test]
fn losing_access_closes_monitor_and_bcast_clients() {
    check(
        r#"
        a> ACL SETUSER me on nopass +@all ~* &*
        = +OK
        b> AUTH me x
        = +OK
        c> AUTH me x
        = +OK
        c> CLIENT TRACKING ON BCAST
        = +OK
        b> MONITOR
        = +OK
        a> ACL SETUSER me db=0
        = +OK
        b> PING
        = CLOSED
        c> PING
        = CLOSED
        "#,
    );
}

#[test]
fn user_is_confined_to_its_databases() {
    check(
        r#"
        a> SET secret 1
        = +OK
        a> ACL SETUSER me on nopass +@all ~* &* db=1,2
        = +OK
        b> AUTH me x
        = +OK
        b> GET secret
        = -NOPERM No permissions to access database
        b> MOVE secret 1
        = -NOPERM No permissions to access database
        b> COPY secret stolen DB 1
        = -NOPERM No permissions to access database
        b> EVAL "return redis.call('get', KEYS[1])" 1 secret
        = -NOPERM No permissions to access database
        b> EVAL "return redis.call('get', 'secret')" 0
        = -ERR ACL failure in script: No permissions to access database…
        b> EVAL "redis.call('select', 0) return redis.call('get', 'secret')" 0
        = -ERR ACL failure in script: No permissions to access database…
        b> WATCH secret
        = -NOPERM No permissions to access database
        b> SELECT 3
        = -NOPERM No permissions to access database
        b> SELECT 1
        = +OK
        b> SET a 1
        = +OK
        b> SWAPDB 1 0
        = -NOPERM No permissions to access database
        b> SWAPDB 1 2
        = +OK
        b> FLUSHALL
        = -NOPERM No permissions to access database
        b> MULTI
        = +OK
        b> SELECT 2
        = +QUEUED
        b> GET a
        = +QUEUED
        b> EXEC
        = [+OK "1"]
        b> MULTI
        = +OK
        b> SELECT 0
        = -NOPERM No permissions to access database
        b> EXEC
        = -EXECABORT Transaction discarded because of previous errors.
        b> EVAL "return {redis.acl_check_cmd('select', 1), redis.acl_check_cmd('select', 0), redis.call('select', 1), redis.acl_check_cmd('get', 'a')}" 0
        = [:1 nil +OK :1]
        b> FLUSHDB
        = +OK
        a> GET secret
        = "1"
        a> ACL LOG 1
        = [["count" :1 "reason" "database" "context" "multi" "object" "0" "username" "me" …
        a> ACL GETUSER me
        = ["flags" ["on" "nopass" "sanitize-payload"] "passwords" [] "commands" "+@all" "keys" "~*" "channels" "&*" "databases" "db=1,2" "selectors" []]
        a> ACL DRYRUN me SELECT 3
        = "User me has no permissions to access database 3"
        a> INFO stats
        = "…acl_access_denied_db:1…"
        "#,
    );
}

#[test]
fn confined_user_cannot_manage_other_namespaces() {
    check(
        r#"
        a> NAMESPACE CREATE shop DB 1
        = :1
        a> NAMESPACE CREATE other DB 5
        = :5
        a> SELECT 5
        = +OK
        a> MSET user:1 a mine:1 b
        = +OK
        a> ACL SETUSER me on nopass +@all ~mine:* db=1
        = +OK
        b> AUTH me x
        = +OK
        b> NAMESPACE ERASE 5 mine:
        = -NOPERM No permissions to access database
        b> NAMESPACE ERASE other mine:
        = -NOPERM No permissions to access database
        b> NAMESPACE DROP 5
        = -NOPERM No permissions to access database
        b> NAMESPACE CONFIG other retention user::1
        = -NOPERM No permissions to access database
        b> CONFIG SET namespaces "5 retention=user::1"
        = -NOPERM No permissions to access database
        b> NAMESPACE INFO other
        = -NOPERM No permissions to access database
        b> NAMESPACE INFO nobody
        = -NOPERM No permissions to access database
        b> NAMESPACE CREATE more
        = -NOPERM No permissions to access database
        b> NAMESPACE CREATE more DB 6
        = -NOPERM No permissions to access database
        b> NAMESPACE LIST
        = -NOPERM No permissions to access database
        b> SELECT other
        = -NOPERM No permissions to access database
        a> ACL DRYRUN me NAMESPACE ERASE other mine:
        = "User me has no permissions to access database other"
        a> ACL DRYRUN me NAMESPACE ERASE shop user:
        = "User me has no permissions to access the \'user:\' key"
        a> ACL DRYRUN me NAMESPACE ERASE shop mine:
        = +OK
        a> DBSIZE
        = :2
        b> SELECT shop
        = +OK
        b> EVAL "return {redis.acl_check_cmd('select', 'shop'), redis.acl_check_cmd('select', 'other')}" 0
        = [:1 nil]
        b> NAMESPACE CONFIG shop max-keys 5
        = +OK
        b> NAMESPACE ERASE shop user:
        = -NOPERM No permissions to access a key
        b> NAMESPACE ERASE shop mine:
        = ["namespace" "shop" …
        b> NAMESPACE DROP shop
        = +OK
        "#,
    );
}

#[test]
fn exec_rechecks_access_to_selected_databases() {
    check(
        r#"
        a> ACL SETUSER me on nopass +@all ~* db=0,1
        = +OK
        b> AUTH me x
        = +OK
        b> MULTI
        = +OK
        b> SELECT 1
        = +QUEUED
        b> SET a 1
        = +QUEUED
        a> ACL SETUSER me db=0
        = +OK
        b> EXEC
        = [-NOPERM ACLs rules changed …no permission to access the database -NOPERM ACLs rules changed …no permission to access the database]
        a> SELECT 1
        = +OK
        a> EXISTS a
        = :0
        "#,
    );
}

#[test]
fn roles_grant_shared_permissions() {
    check(
        r#"
        a> ACL ROLES
        = ["admin" "operator" "read-only" "read-write"]
        a> ACL SETROLE news +get ~news:* db=0
        = +OK
        a> ACL SETUSER me on nopass role=news,read-only +set ~mine:*
        = +OK
        a> ACL GETUSER me
        = [… "commands" "-@all +set" "keys" "~mine:*" "channels" "" "selectors" [] "roles" ["news" "read-only"]]
        a> ACL SETUSER me role=news
        = +OK
        b> AUTH me x
        = +OK
        b> GET news:1
        = nil
        b> SET news:1 a
        = -NOPERM No permissions to access a key
        b> SET mine:1 a
        = +OK
        a> ACL SETROLE news +strlen
        = +OK
        b> STRLEN news:1
        = :0
        a> ACL GETROLE news
        = ["commands" "-@all +get +strlen" "keys" "~news:*" "channels" "" "databases" "db=0" "selectors" [] "users" ["me"]]
        a> ACL GETROLE nothing
        = nil
        a> ACL LIST
        = ["role news ~news:* resetchannels db=0 -@all +get +strlen" "user default on nopass sanitize-payload ~* &* +@all" "user me on nopass sanitize-payload role=news ~mine:* resetchannels -@all +set"]
        a> ACL DELROLE read-only news
        = -ERR Role 'news' is assigned to one or more users. Remove it from them first.
        a> ACL SETUSER me resetroles
        = +OK
        b> GET news:1
        = -NOPERM User me has no permissions to run the 'get' command
        a> ACL DELROLE news nobody
        = :1
        a> ACL SETUSER me role=news
        = -ERR Error in ACL SETUSER modifier 'role=news': The role does not exist
        a> ACL SETUSER me role=read-only,
        = -ERR Error in ACL SETUSER modifier 'role=read-only,': Syntax error
        a> ACL SETROLE news on
        = -ERR Error in ACL SETROLE modifier 'on': Syntax error
        a> ACL SETROLE news role=read-only
        = -ERR Error in ACL SETROLE modifier 'role=read-only': Syntax error
        a> ACL SETROLE "a b"
        = -ERR Role names must be printable ASCII without spaces
        a> AUTH read-only x
        = -WRONGPASS …
        "#,
    );
}

#[test]
fn role_losing_channel_access_closes_subscribers() {
    check(
        r#"
        a> ACL SETROLE listener +subscribe &news:*
        = +OK
        a> ACL SETUSER me on nopass role=listener
        = +OK
        b> AUTH me x
        = +OK
        b> SUBSCRIBE news:1
        = ["subscribe" "news:1" :1]
        a> ACL SETROLE listener resetchannels &other
        = +OK
        b> PING
        = CLOSED
        "#,
    );
}
