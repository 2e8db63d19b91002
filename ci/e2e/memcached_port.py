"""The memcached port among the server's other features. ci/memcached compares its protocols with the original."""

import functools
import ssl
import struct
import time
from pathlib import Path

from conformance.tls import certificates
from e2e.connection_migration import counter
from e2e.format_versions import unpack
from e2e.migration import run, settle
from e2e.pairs import follow
from e2e.spill_snapshots import ALL_COLD
from e2e.warm_copies import restarted
from judge import resp
from judge.async_group import async_group, data_followers, wait_copied
from judge.commands import call, connect, refused, wait_loaded
from judge.memcached import ADD, FLUSH, GET, SASL_AUTH, SET, SETQ, STAT, Connection, cache, packet
from judge.polling import wait_for, wait_strictly
from judge.ports import LOOPBACK, reserve_ports
from judge.program import COREWHEEL, run_tool
from judge.replica_set import ReplicaSet
from judge.server import Server
from judge.sharded import key_in
from judge.suite import run_functions, temporary_directory, with_fixture

ITEMS = 24
VALUE = "v" * 300
# A fixture's items must not expire.
FAR_FUTURE = 10_000_000_000
NO_EXPIRY = struct.pack(">II", 0, 0)


def store(client: Connection, place: str) -> None:
    """Uses each command that is logged in a way of its own."""
    for key in (f"{place}:{n}" for n in range(ITEMS)):
        requests = f"set {key} 7 0 300|{VALUE}|append {key} 0 0 1|!|touch {key} {FAR_FUTURE}|ma {key}:count N0 J4|incr {key}:count 1"
        requests += f"|set {key}:gone 0 0 0||delete {key}:gone|set {key}:stale 0 0 1|s|md {key}:stale I|mg {key}:stale|mg {key}:new N0"
        assert client.ask(requests) == "STORED|STORED|TOUCHED|HD|5|STORED|DELETED|STORED|HD|HD X W|HD W"
    assert client.ask(f"gat {FAR_FUTURE} " + " ".join(f"{place}:{n}:count" for n in range(ITEMS))).count("VALUE") == ITEMS


def check(client: Connection, place: str) -> None:
    keys = [f"{place}:{n}" for n in range(ITEMS)]
    entries = "".join(f"VALUE {key} 7 301|{VALUE}!|VALUE {key}:count 0 1|5|" for key in keys)
    assert client.ask("get " + " ".join(f"{key} {key}:gone {key}:count" for key in keys)) == entries + "END"
    for key in keys:
        assert client.ask(f"mg {key}:stale v|mg {key}:new s") == "VA 1 Z X|s|HD s0 Z"
        assert "t-1" not in client.ask(f"mg {key} t|mg {key}:count t")


def tokens(client: Connection, *places: str) -> list[int]:
    return [client.token(f"{place}:{n}") for place in places for n in range(ITEMS)]


def write_state(server: Server, port: int) -> list[int]:
    with Connection(port) as client:
        store(client, "snapshot")
        run(server, "SAVE")
        store(client, "tail")
        # A read gives these their tokens.
        run(server, "; ".join(f"SET plain:{n} v" for n in range(ITEMS)))
        return tokens(client, "snapshot", "tail", "plain")


def check_state(port: int, expected_tokens: list[int] | None = None) -> None:
    with Connection(port) as client:
        check(client, "snapshot")
        check(client, "tail")
        found = tokens(client, "snapshot", "tail", "plain")
        assert found == (expected_tokens or found) and len(set(found)) == len(found)
        assert client.ask(f"cas tail:0 0 0 1 {found[ITEMS]}|x|" * 2 + "version").startswith("STORED|EXISTS")


def crash(server: Server) -> None:
    server.kill()
    server.start()
    wait_loaded(server)


def a_crash_and_the_disk_tier_keep_items(root: Path) -> None:
    for name, flags in [("plain", ()), ("cold", ALL_COLD)]:
        with cache("--dir", root / name, *flags) as (server, port):
            written = write_state(server, port)
            assert "a full server refuses memcached writes" in Path(server.log_path).read_text()
            crash(server)
            if flags:
                with connect(server) as client:
                    wait_strictly("the values to spill", lambda: int(resp.info(client, "everything")["spill_entries"]) >= 2 * ITEMS)
            check_state(port, written)


def the_fixture_opens(root: Path) -> None:
    unpack("formats/v6-memcached.tar.xz", root)
    with cache("--dir", root, cores=2) as (_, port):
        check_state(port)


def replicas_keep_items(root: Path) -> None:
    with cache("--dir", root) as (server, port), cache() as (early, early_port), cache(cores=1) as (late, late_port):
        follow(early, server)
        written = write_state(server, port)
        follow(late, server)
        for replica, replica_port in [(early, early_port), (late, late_port)]:
            settle(server, replica)
            with Connection(replica_port) as client:
                assert client.ask("set a 0 0 1|x").startswith("SERVER_ERROR this server is not the primary")
                client.send("set a 0 0 1 noreply|x")
                assert "not the primary" in client.line() and client.line() == ""
            run(replica, "REPLICAOF NO ONE")
            check_state(replica_port, written)


def fail_over(group: ReplicaSet) -> None:
    for node in group.nodes:
        node.flags += ["--memcached-port", str(node.spare_port)]
    with group:
        leader, follower = group.leader(), data_followers(group)[0]
        with Connection(leader.spare_port) as client:
            store(client, "k")
            written = tokens(client, "k")
        with Connection(follower.spare_port) as client:
            assert client.ask("delete k:0").startswith("SERVER_ERROR this server is not the primary")
        if "async" in group.flags:
            wait_copied(group)
        group.verify()
        leader.kill()
        with Connection(group.leader().spare_port) as client:
            wait_strictly("the new leader to serve", lambda: client.ask("get none") == "END")
            check(client, "k")
            assert tokens(client, "k") == written


def a_synchronous_failover_keeps_items(_root: Path) -> None:
    fail_over(ReplicaSet(COREWHEEL))


def an_asynchronous_failover_keeps_items(_root: Path) -> None:
    fail_over(async_group(COREWHEEL))


def a_hot_restart_keeps_items_and_clients(_root: Path) -> None:
    with cache("--cluster-ports", "off") as (server, port), Connection(port) as client:
        store(client, "k")
        written = tokens(client, "k")
        with restarted(server):
            check(client, "k")
            assert tokens(client, "k") == written


def a_connection_moves_to_the_core_of_its_keys(_root: Path) -> None:
    with cache(cores=2) as (server, port), Connection(port) as client, connect(server) as admin:

        def use(key: str) -> bool:
            """Returns whether the key is on the connection's core."""
            hops = counter(admin, "hops")
            for _ in range(100):
                assert client.ask(f"set {key} 0 0 1 noreply|x|get {key}") == f"VALUE {key} 0 1|x|END"
            return counter(admin, "hops") == hops

        for key in (key_in(0), key_in(255)):
            wait_strictly("the move", functools.partial(use, key))
        assert counter(admin, "migrated_connections") > 0


def rejections_arrive_in_the_clients_protocol(_root: Path) -> None:
    """With several cores, some keys are rejected by the connection's core and some by another."""
    keys = [f"key:{n}" for n in range(ITEMS)]
    large = "x" * 100_000
    flags = ["--maxmemory", "8mb", "--maxmemory-policy", "noeviction"]
    with cache(*flags) as (server, port), Connection(port) as text, Connection(port) as binary:
        assert "out of memory" in text.ask("|".join(f"set fill:{n} 0 0 {len(large)}|{large}" for n in range(200)))
        run(server, "CONFIG SET maxmemory 2mb")
        # A monitor takes all requests off the fast path.
        for is_monitored in (False, True):
            with connect(server) as monitor:
                call(monitor, "MONITOR" if is_monitored else "PING")
                replies = text.ask("|".join(f"set {key} 0 0 1 noreply|x|get {key}|ms {key} 1 q|x" for key in keys)).split("|")
                assert [reply[:41] for reply in replies] == ["END", "SERVER_ERROR out of memory storing object"] * ITEMS, replies
                responses = binary.exchange(*(packet(SETQ, key.encode(), b"x", NO_EXPIRY, opaque=n) for n, key in enumerate(keys)))
                assert [response[:3] for response in responses] == [(SETQ, 0x82, n) for n in range(ITEMS)]
        assert text.ask("get " + " ".join(keys) + "|flush_all|set a 0 0 1|x|get fill:0").startswith("END|OK|")


def stored_keys_are_neither_evicted_nor_flushed(root: Path) -> None:
    orders = [f"order:{n}" for n in range(ITEMS)]
    for name, flags in [("plain", ()), ("cold", ALL_COLD)]:
        with cache("--dir", root / name, *flags) as (server, port), cache() as (replica, _), Connection(port) as client:
            follow(replica, server)
            run(server, "; ".join(f"SET {key} {VALUE}" for key in orders) + "; SADD set a; SET count 1")
            # These give the strings a token.
            assert client.ask(f"gets {' '.join(orders)}|incr count 1|append order:0 0 0 1|!").count("VALUE") == ITEMS
            client.ask("|".join(f"set page:{n} {n % 2} 0 300 noreply|{VALUE}" for n in range(3000)))
            if flags:
                with connect(server) as admin:
                    wait_strictly("the values to spill", lambda: int(resp.info(admin, "everything")["spill_entries"]) >= 2000)
            assert client.ask("flush_all|get page:0 page:2999|set a 0 0 1|x|flush_all noreply|get a") == "OK|END|STORED|END"
            assert run(server, "DBSIZE") == ITEMS + 2
            settle(server, replica)
            kept = sorted(run(server, "KEYS *"))
            assert sorted(run(replica, "KEYS *")) == kept
            crash(server)
            assert sorted(run(server, "KEYS *")) == kept
    for flags, policy, left in [((), b"noeviction", 1), (("--cache",), b"allkeys-adaptive", 0)]:
        with cache("--dir", root / policy.decode(), *flags) as (server, port), Connection(port) as client:
            assert run(server, "SET stored v; CONFIG GET maxmemory-policy")[1] == policy
            assert client.ask("flush_all") == "OK" and run(server, "DBSIZE") == left


def stored_adopted_strings_outlast_a_flush(root: Path) -> None:
    unpack("formats/v7-adopted.tar.xz", root)
    with cache("--dir", root / "plain") as (server, port), Connection(port) as client:
        assert run(server, "DBSIZE") == 4
        assert client.ask("flush_all") == "OK"
        assert sorted(run(server, "KEYS *")) == [b"snapshot:order", b"tail:order"]


def a_delayed_flush_outlasts_its_connection(_root: Path) -> None:
    for cores in (1, 3):
        with cache(cores=cores) as (server, port), Connection(port) as client:
            assert client.ask("set a 0 0 1|x|flush_all 9999|get a") == "STORED|OK|VALUE a 0 1|x|END"
            for request in (b"flush_all 1 noreply\r\n", packet(FLUSH, extras=struct.pack(">I", int(time.time()) + 2))):
                client.ask("|".join(f"set page:{n} 0 0 1 noreply|x" for n in range(3000)))
                with Connection(port) as other:
                    other.socket.sendall(request)
                wait_strictly("the flush", lambda: run(server, "DBSIZE") == 0)


def schedule_flush(port: int, delay_s: int) -> None:
    with Connection(port) as client:
        assert client.ask("".join(f"set page:{n} 0 0 1 noreply|x|" for n in range(ITEMS)) + f"flush_all {delay_s}") == "OK"


def a_delayed_flush_outlasts_a_restart(root: Path) -> None:
    with cache("--dir", root) as (server, port):
        run(server, "SET order v")
        schedule_flush(port, 2)
        crash(server)
        wait_strictly("the flush", lambda: run(server, "KEYS *") == [b"order"])

        def keeps_a_new_item() -> bool:
            with Connection(port) as client:
                assert client.ask("set a 0 0 1|x") == "STORED"
            crash(server)
            time.sleep(1)
            return bool(run(server, "EXISTS a"))

        wait_strictly("the end of the flush", keeps_a_new_item)
        schedule_flush(port, 1)
        with Connection(port) as client:
            assert client.ask("flush_all") == "OK"
        assert keeps_a_new_item()


def a_delayed_flush_outlasts_a_failover(_root: Path) -> None:
    with cache() as (server, port), cache() as (replica, _):
        follow(replica, server)
        schedule_flush(port, 2)
        settle(server, replica)
        run(replica, "REPLICAOF NO ONE")
        wait_strictly("the flush", lambda: run(replica, "KEYS page:*") == [])
    group = ReplicaSet(COREWHEEL)
    for node in group.nodes:
        node.flags += ["--memcached-port", str(node.spare_port)]
    with group:
        group.call("SET", "order", "v")
        leader = group.leader()
        schedule_flush(leader.spare_port, 2)
        leader.kill()
        wait_for("the flush", lambda: group.call("KEYS", "*") == [b"order"])


def a_stored_flush_runs(root: Path) -> None:
    unpack("formats/v7-flush.tar.xz", root)
    with cache("--dir", root / "plain") as (server, _):
        wait_strictly("the flush", lambda: run(server, "KEYS *") == [b"order"])


def a_refused_set_removes_the_old_item(root: Path) -> None:
    keys = [f"key:{n}" for n in range(ITEMS)]
    flags = ["--dir", str(root), "--memcached-max-value-size", "1kb"]
    with cache(*flags) as (server, port), Connection(port) as text, Connection(port) as binary:

        def check(value: str, error: str, status: int) -> None:
            length = len(value)
            replies = text.ask(f"set key:0 0 0 {length}|{value}|ms key:1 {length}|{value}|ms a2V5OjI= {length} b|{value}")
            assert [error in reply for reply in replies.split("|")] == [True] * 3, replies
            assert text.ask("|".join(f"set {key} 0 0 {length} noreply|{value}" for key in keys[3:12])) == ""
            responses = binary.exchange(*(packet(SETQ, key.encode(), value.encode(), NO_EXPIRY) for key in keys[12:]))
            assert [response.status for response in responses] == [status] * (ITEMS - 12)
            assert text.ask(f"add kept 0 0 {length}|{value}|ms kept {length} ME|{value}|set list 0 0 {length}|{value}").count(error) == 3
            assert text.ask(f"get kept {' '.join(keys)}") == "VALUE kept 0 3|old|END"
            # A read gives a Redis client's string a token, as an item has.
            assert text.ask(f"set order 0 0 {length}|{value}|gets order|set order 0 0 {length}|{value}").count(error) == 2
            assert run(server, "GET order") == b"stored"

        for maxmemory, value, error, status in [("0", "x" * 2000, "too large", 0x03), ("1", "new", "out of memory", 0x82)]:
            text.ask("|".join(f"set {key} 0 0 3|old" for key in ["kept", *keys]))
            run(server, f"RPUSH list a; SET order stored; CONFIG SET maxmemory {maxmemory}")
            check(value, error, status)
        crash(server)
        assert sorted(run(server, "KEYS *")) == [b"kept", b"list", b"order"]


def logins_use_the_acl(_root: Path) -> None:
    user = "app on >pass ~app:* +@read +@write -@dangerous"
    with cache("--requirepass", "secret", "--user", user) as (server, port), Connection(port) as text, server.client() as admin:
        for request, reply in [
            ("get app:a", "CLIENT_ERROR unauthenticated"),
            ("add app:a 0 0 9|flush_all", "CLIENT_ERROR unauthenticated"),
            ("set any 0 0 9|app wrong", "CLIENT_ERROR authentication failure"),
            ("set any 0 0 8|app pass", "STORED"),
        ]:
            text.send(request)
            assert text.line() == reply, request
        assert text.ask("set app:a 0 0 1|x|get app:a") == "STORED|VALUE app:a 0 1|x|END"
        for request in ("get app:a other", "ms b3RoZXI= 1 b|x", "flush_all", "flush_all 5", "stats"):
            assert text.ask(request).startswith("CLIENT_ERROR NOPERM"), request
        with Connection(port) as binary:
            binary.socket.sendall(packet(GET, b"app:a"))
            assert (binary.response().status, binary.line()) == (0x20, "")
        with Connection(port) as binary:
            logins = [packet(SASL_AUTH, b"PLAIN", b"\0app\0" + password) for password in (b"wrong", b"pass")]
            responses = binary.exchange(*logins, packet(GET, b"app:a"), packet(ADD, b"b", b"", NO_EXPIRY), packet(FLUSH))
            assert [response.status for response in responses] == [0x20, 0, 0, 0x20, 0x20]
        call(admin, "AUTH secret")
        assert b"memcached.mget" in str(call(admin, "INFO commandstats")).encode()
        refused(admin, "ERR", "MEMCACHED.GET app:a")
        call(admin, "ACL DELUSER app")
        assert text.line() == ""


def a_reader_leaves_a_stale_item_to_writers(_root: Path) -> None:
    with cache("--user", "reader on >pass ~* +@read") as (server, port), Connection(port) as writer:
        assert writer.ask("get k") == "END"
        run(server, "ACL SETUSER default resetpass >secret")
        with Connection(port) as reader:
            reader.send("set any 0 0 11|reader pass")
            assert reader.line() == "STORED"
            assert writer.ask("set k 0 0 1|x|md k I") == "STORED|HD"
            assert reader.ask("mg k|mg aw== b") == "HD X|HD X"
        assert writer.ask("mg k") == "HD X W"


def a_dump_of_all_keys_is_refused_without_a_hang(_root: Path) -> None:
    with cache() as (_, port), Connection(port) as client:
        client.send("lru_crawler metadump all")
        assert "use SCAN" in client.line() and client.line() == ""


def the_port_stays_in_its_namespace(root: Path) -> None:
    with cache("--dir", root, "--memcached-namespace", "1", "--memcached-user", "app") as (server, port):
        with Connection(port) as client:
            assert "memcached-user" in client.line()
        run(server, "NAMESPACE CREATE pages DB 1 max-keys 30 max-value-size 100 default-ttl 1000 eviction noeviction")
        run(server, "ACL SETUSER app on >pass ~* db=1 +@all; SET kept v")
        with Connection(port) as client:
            replies = client.ask("|".join(f"set {n} 0 0 1|x" for n in range(60))).split("|")
            assert 0 < replies.count("STORED") < 60 and {reply.split()[0] for reply in replies} == {"STORED", "SERVER_ERROR"}
            assert f"STAT curr_items {replies.count('STORED')}|" in client.ask("stats")
            assert client.ask("get kept|flush_all|get 0|set a 0 0 1|x") == "END|OK|END|STORED"
            assert client.ask(f"append a 0 0 100|{'x' * 100}").startswith("SERVER_ERROR")
        crash(server)
        assert run(server, "GET kept") == b"v"
        assert 0 < run(server, "SELECT 1; TTL a") <= 1000


def tls_and_certificates_work(root: Path) -> None:
    certificates(root, "server", "app")
    flags = ["--tls-cert-file", root / "server.crt", "--tls-key-file", root / "server.key", "--tls-ca-cert-file", root / "ca.crt"]
    flags += ["--memcached-tls", "yes", "--tls-auth-clients-user", "CN", "--requirepass", "secret", "--user", "app on ~* +@all"]
    context = ssl.create_default_context(cafile=root / "ca.crt")
    context.load_cert_chain(root / "app.crt", root / "app.key")
    with cache(*map(str, flags)) as (server, port), Connection(port, context) as client:
        large = "x" * 1_000_000
        assert client.ask(f"set a 0 0 {len(large)}|{large}|get a") == f"STORED|VALUE a 0 {len(large)}|{large}|END"
        with Connection(port) as plain:
            plain.send("version")
            wait_strictly("the warning", lambda: "the client does not speak TLS" in server.log())


def redis_clients_share_the_items(_root: Path) -> None:
    with cache() as (server, port), Connection(port) as client, Connection(port) as binary, connect(server) as redis:
        assert call(redis, "CONFIG GET maxmemory-policy")[1] == b"allkeys-adaptive"
        call(redis, "CACHE.SET page old EX 999 TAGS 1 tag")
        token = client.token("page")
        call(redis, "CACHE.INVALIDATE STALE 99999 TAGS 1 tag")
        assert client.ask(f"cas page 0 0 1 {token}|x|mg page v|mg page") == "EXISTS|VA 3 X W|old|HD Z X"
        assert client.ask("touch page 0|gat 9999 page") == "TOUCHED|VALUE page 0 3|old|END" and 0 < call(redis, "TTL page") <= 100
        lease = call(redis, "CACHE.GET absent LEASE 99999")[2].decode()
        assert client.ask("delete absent") == "NOT_FOUND"
        assert call(redis, f"CACHE.SET absent old EX 9 LEASE {lease}") is None
        assert binary.exchange(packet(SET, b"page", b"new", NO_EXPIRY))[0].status == 0
        assert (call(redis, "CACHE.GET page"), call(redis, "CACHE.INVALIDATE TAGS 1 tag")) == ([b"hit", b"new", None], 0)
        statistics = {response.key: response.value for response in binary.exchange(packet(STAT))}
        assert (statistics[b"curr_items"], statistics[b"threads"]) == (b"1", b"3")
        call(redis, "CONFIG SET memcached-max-value-size 2kb")
        assert client.ask(f"set page 0 0 2049|{'x' * 2049}|get page") == "SERVER_ERROR object too large for cache|END"
        call(redis, "SET plain outdated")
        assert client.ask(f"set plain 0 0 2049|{'x' * 2049}|get plain") == "SERVER_ERROR object too large for cache|END"


def no_second_group_can_join(_root: Path) -> None:
    first = ReplicaSet(COREWHEEL, 1)
    first.nodes[0].flags += ["--memcached-port", str(first.nodes[0].spare_port)]
    with first:
        node = first.create("--group", "second")
        node.discovery = ["--join", first.nodes[0].peer_address]
        node.start()
        wait_strictly("the refusal", lambda: "cannot follow the redirects" in node.log())


def mistakes_are_refused_at_the_start(root: Path) -> None:
    port = reserve_ports()
    joins = f"--dir {root} --peer-listen {LOOPBACK}:{port + 1} --join {LOOPBACK}:{port + 2} --group second"
    for flags, reason in [
        (f"--port {port}", "its own port"),
        ("--memcached-tls yes", "needs --tls-cert-file"),
        ("--memcached-namespace typo", "no namespace typo"),
        ("--memcached-user typo", "no user typo"),
        (joins, "redirects"),
        ("-m 64", "unexpected argument '-m'"),
        (f"--audit-log {root}/missing/audit", "--audit-log: cannot write"),
    ]:
        assert reason in run_tool("server", "--memcached-port", port, *flags.split(), status=2, timeout_s=60)
    flags = f"--port 0 --cores 0 --http-port off --grpc-port off --dir {root} --memcached-namespace typo"
    assert "no namespace typo" in run_tool("server", "--memcached-port", port, *flags.split(), status=1, timeout_s=60)


if __name__ == "__main__":
    cases = [
        a_crash_and_the_disk_tier_keep_items,
        the_fixture_opens,
        replicas_keep_items,
        a_synchronous_failover_keeps_items,
        an_asynchronous_failover_keeps_items,
        a_hot_restart_keeps_items_and_clients,
        a_connection_moves_to_the_core_of_its_keys,
        rejections_arrive_in_the_clients_protocol,
        stored_keys_are_neither_evicted_nor_flushed,
        stored_adopted_strings_outlast_a_flush,
        a_delayed_flush_outlasts_its_connection,
        a_delayed_flush_outlasts_a_restart,
        a_delayed_flush_outlasts_a_failover,
        a_stored_flush_runs,
        a_refused_set_removes_the_old_item,
        logins_use_the_acl,
        a_reader_leaves_a_stale_item_to_writers,
        a_dump_of_all_keys_is_refused_without_a_hang,
        the_port_stays_in_its_namespace,
        tls_and_certificates_work,
        redis_clients_share_the_items,
        no_second_group_can_join,
        mistakes_are_refused_at_the_start,
    ]
    run_functions(with_fixture(temporary_directory, cases))
