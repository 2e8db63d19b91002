"""The jobs of .ci/run. They test the development build, which has debug assertions and overflow checks."""

import dataclasses

from . import builds, lints, suites, tools
from .job import Job
from .suites import SERVER


def quick_jobs() -> list[Job]:
    return [
        *lints.rust(),
        *lints.scripts(),
        *lints.sdks(),
        builds.cargo_test("tests/server", "server", "--lib"),
        builds.cargo_test("tests/references", "server", "--test whole references::"),
        builds.cargo_test("tests/sql", "sql", "--lib --bins -- --skip simulation::"),
        *small_workspaces(),
    ]


def jobs() -> list[Job]:
    server = builds.program("corewheel", builds.development_build("server"))
    connectors = builds.program("corewheel-connect", builds.development_build("connect"))
    return [
        *lints.rust(),
        *lints.scripts(),
        *lints.sdks(),
        *lints.dependencies(),
        builds.cargo_test("tests/server", "server"),
        sql_tests(),
        *small_workspaces(),
        *examples(),
        Job("tests/pipeline", "python3 -m unittest discover -s ci/pipeline/tests -t ci", (tools.BASICS,)),
        Job("tests/harness", "python3 -m unittest discover -s ci/judge -t ci"),
        *durable(server),
        *suites.e2e(server),
        *suites.conformance(server, "--quick"),
        *suites.scripts("memcached", (server, tools.MEMCACHED), "--quick"),
        *(suites.etcd(name, server) for name in ("differential", "failover", "etcdctl", "migration")),
        suites.etcd("leases", server, "--leases 2000 --ttl 8 --rounds 4"),
        Job("plugins/functions", "python3 ci/plugins/functions.py", (server, tools.PEERS, tools.WASM)),
        *packaging(server),
        *suites.sdk(server),
        suites.console(server),
        *manual(server),
        *suites.scripts("sql", suites.sql_needs(server), "--quick"),
        # The crash tests write faster than unoptimized programs can follow, so only ci/full runs them and the long ones.
        *(job for job in suites.connect(server, connectors) if not job.name.endswith("crashes") and "/long_" not in job.name),
    ]


def sql_tests() -> Job:
    """The simulation on Raft would compile the engine a second time if it were not given `sql-cluster`."""
    cluster = builds.program("sql-cluster", builds.development_build("server"))
    tests = builds.cargo_test("tests/sql", "sql")
    return dataclasses.replace(tests, needs=(*tests.needs, cluster))


def small_workspaces() -> list[Job]:
    return [
        *(builds.cargo_test(f"tests/{workspace}", workspace) for workspace in ("connect", "operator", "xtask")),
        # The SDK's other tests need servers, so they are in the section `sdk`.
        builds.cargo_test("tests/sdk", "sdk", "--lib"),
    ]


def examples() -> list[Job]:
    """What `cargo test` leaves out. Each benchmark runs once."""
    features = "benches/examples,benches/scripts,benches/simulation"
    selection = f"{builds.WORKSPACES['server']} --features {features} --bench '*'"
    built = builds.build("build/examples", f"with_clippy cargo build {selection} --examples", builds.development_build("server"))
    command = f"with_clippy cargo test {selection}"
    return [builds.without_warnings(built), Job("tests/benchmarks", command, (built,), requires_output="^Success$")]


def durable(server: Job) -> list[Job]:
    needs = (server, tools.PEERS, tools.S3)
    commands = {
        "backup_s3": "backup.py --store s3",
        "backup_directory": "backup.py --store directory",
        "archive_s3": "archive.py --store s3",
        "archive_directory": "archive.py --store directory",
        "kill9": "kill9.py --rounds 20",
        "powerloss": "powerloss.py --rounds 10",
        "damage": "damage.py --cases 60",
        "disk_full": "full.py",
    }
    return [Job(f"durable/{name}", f"python3 ci/durable/{command} {SERVER}", needs) for name, command in commands.items()]


def packaging(server: Job) -> list[Job]:
    # These two scripts install the same virtual environment.
    python = "flock target/chart.lock python3"
    return [
        Job("packaging/image", 'PROGRAM="$COREWHEEL" bash ci/package/image', (server, tools.BASICS)),
        Job("packaging/chart", f'{python} ci/package/chart.py --program "$COREWHEEL"', (server, tools.BASICS)),
        Job("packaging/manifests", f'{python} ci/package/replica_set_manifests.py "$COREWHEEL"', (server, tools.HAPROXY)),
    ]


def manual(server: Job) -> list[Job]:
    return [
        Job("manual/examples", "python3 -m manual.examples", (server, tools.REDIS_CLIENTS)),
        Job("manual/checks", "python3 -m unittest discover -s ci/manual/tests -t ci"),
        lints.lint("manual/chart", "python3 -m manual.chart --check"),
        lints.lint("manual/site", "python3 -m manual.book", tools.conda("mdbook", "0.5.2")),
    ]
