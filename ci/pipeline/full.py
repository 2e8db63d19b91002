"""The jobs of ci/full. They test the release build."""

import dataclasses
import os

from . import builds, suites, tools
from .job import Job
from .suites import SERVER

TIMEOUT_S = 4 * 3600
E2E_CPU_BUDGET_S = 30
PROGRAMS_HOME = "target/conformance/suites/programs"
TWO_CORES = '"0,$(($(nproc) > 1))"'


def jobs() -> list[Job]:
    # This is the README's command.
    server = builds.program("corewheel", builds.build("release/server", "cargo run --release --locked -- --version"), "release")
    short = [
        *(dataclasses.replace(job, cpu_budget_s=E2E_CPU_BUDGET_S) for job in suites.e2e(server)),
        *suites.conformance(server),
        *suites.sdk(server),
        suites.console(server),
    ]
    long = [
        *instructions(server),
        *simulations(),
        *faults(server),
        *upgrades(server),
        *redis_clients(server),
        *services(server),
        *search(server),
        *sql(server),
        *distributed_sql(server),
        *deployment(server),
        *packages(server),
        arm(),
        coverage(),
    ]
    # Many of these load the whole machine, or use fixed ports and network namespaces.
    return [*short, *(dataclasses.replace(job, is_exclusive=True, timeout_s=TIMEOUT_S) for job in long)]


def instructions(server: Job) -> list[Job]:
    valgrind = tools.tool("valgrind", "apt_install valgrind")
    dist = builds.build("build/dist", "cargo build --profile dist --locked --package engine")
    # This is part of its job, because the builds with optimize.toml write the same file.
    plain_build = "with_clippy cargo build --locked --bin corewheel --test whole"
    count = "python3 ci/perf/request_instructions.py"
    return [
        Job("instructions/release", f'{count} "$COREWHEEL" --baseline release', (server, valgrind)),
        Job("instructions/read_through", 'python3 ci/perf/read_through_instructions.py "$COREWHEEL"', (server, valgrind)),
        Job("instructions/dist", f"{count} target/dist/corewheel --baseline dist", (dist, valgrind)),
        Job("instructions/debug", f"{plain_build}\n{count} target/debug/corewheel --baseline debug", (valgrind,)),
    ]


def seeds(count: int) -> str:
    return f"COREWHEEL_SIM_SEEDS=${{COREWHEEL_SIM_SEEDS:-{count}}}"


def simulate(name: str, count: int, filters: str, variables: str = "") -> Job:
    # Selecting by --package would change the feature set and rebuild the dependencies.
    cargo = "cargo test --release --locked --test simulator"
    built = builds.build("build/simulator", f"{cargo} --no-run")
    command = f"{variables} {seeds(count)} {cargo} -- --show-output {filters}".strip()
    return Job(name, command, (built,), requires_output=builds.SOME_TESTS_PASSED)


def simulations() -> list[Job]:
    cold = "COREWHEEL_SIM_COLD=1"
    compressed = "COREWHEEL_SIM_COMPRESSED=1"
    others = " ".join(f"--skip {name}" for name in ("sharding", "liveness", "regions", "asynchronous", "fills"))
    return [
        builds.cargo_test("simulator/seeds", "server", "--test simulator seeds::", seeds(32)),
        builds.cargo_test("simulator/crash", "server", "--test simulator crash::", seeds(100)),
        builds.cargo_test("fuzz/parsers", "server", "--test commands fuzz::", "COREWHEEL_FUZZ_SECONDS=${COREWHEEL_FUZZ_SECONDS:-15}"),
        simulate("linearizability/pipelines", 10_000, "pipelined_histories"),
        simulate("raft_simulator/safety", 10_000, f"replica_set:: {others}"),
        simulate("fill_leases/simulator", 310, "replica_set::fills"),
        simulate("async_groups/simulator", 2000, "replica_set::asynchronous"),
        simulate("raft_simulator/liveness", 400, "replica_set::liveness"),
        simulate("raft_simulator/sharding", 900, "replica_set::sharding"),
        simulate("regions/simulator", 200, "replica_set::regions"),
        builds.cargo_test("regions/change_index", "server", "--lib change_index", "PROPTEST_CASES=12000"),
        simulate("spill/faults", 200, "seeds::spill::"),
        simulate("spill/pipelines", 2000, "pipelined_histories_with", cold),
        simulate("spill/crash", 32, "crash::", cold),
        simulate("spill/replica_set", 300, "replica_set::histories_are_linearizable replica_set::sharding", cold),
        simulate("compression/pipelines", 2000, "pipelined_histories_with", compressed),
        simulate("compression/crash", 32, "crash::", compressed),
        simulate("compression/replica_set", 300, "replica_set::histories_are_linearizable replica_set::sharding", compressed),
    ]


def faults(server: Job) -> list[Job]:
    needs = (server, tools.PEERS)
    replica_faults = 'python3 ci/replica_set/faults.py --server "$COREWHEEL"'
    async_faults = 'python3 ci/replica_set/async_faults.py --server "$COREWHEEL"'
    faketime = tools.tool("faketime", "apt_install libfaketime")
    return [
        Job("regions/processes", "python3 ci/e2e/active_active.py", needs),
        Job("spill/s3", "python3 ci/durable/spill_s3.py", (*needs, tools.S3)),
        Job("durable/kill9", f"python3 ci/durable/kill9.py {SERVER} --seed 2 --rounds 60", needs),
        Job("durable/powerloss", f"python3 ci/durable/powerloss.py {SERVER} --seed 2 --rounds 40", needs),
        Job("durable/powerloss_epoll", f"python3 ci/durable/powerloss.py {SERVER} --seed 3 --rounds 20 --flags '--io epoll'", needs),
        Job("replica_faults/lease", f"{replica_faults} --rounds 100", needs),
        Job("replica_faults/lanes", f"{replica_faults} --rounds 18 --seed 3 --lanes", needs),
        Job("replica_faults/read_index", f"{replica_faults} --rounds 18 --seed 2 --flags '--read-mode read-index'", needs),
        Job("replica_faults/sentinels", "python3 ci/replica_set/sentinels.py", needs),
        Job("async_groups/pair", async_faults, needs),
        Job("async_groups/three_copies", f"{async_faults} --copies 3 --rounds 18 --seed 2", needs),
        Job("soak/services", 'python3 ci/replica_set/soak.py --server "$COREWHEEL"', (*needs, builds.sql_program(), faketime)),
        suites.conformance_suite("resharding/clients", server, "resharding"),
        Job("abuse/clients", f"python3 ci/abuse/abuse.py {SERVER}", needs),
    ]


def upgrades(server: Job) -> list[Job]:
    release = "d71d656"
    old = builds.build(f"build/{release}", f"build_release {release} . sql", tools.LIBCLANG)
    command = f'python3 ci/replica_set/upgrade.py --old target/releases/{release} --new "$COREWHEEL" --new-sql "$COREWHEEL_SQL"'
    return [Job(f"upgrade/{release}", command, (old, server, builds.sql_program(), tools.SQL_PYTHON))]


def redis_clients(server: Job) -> list[Job]:
    needs = (server, tools.PEERS)
    compare = f"python3 ci/conformance/suites/compare.py {SERVER}"
    frameworks = tools.tool("frameworks", "apt_install ruby-sidekiq ruby-railties php-cli php-redis", needs=(tools.NODE,))
    # The guides use the libraries that the suite `programs` pins.
    libraries = tools.tool(
        "framework-libraries",
        f"""python3 -c 'from conformance.suites.programs import fetch; fetch("{PROGRAMS_HOME}")' """,
        needs=(frameworks,),
        provides=f'export PATH="$PWD/{PROGRAMS_HOME}/venv/bin:$PATH" NODE_PATH="$PWD/{PROGRAMS_HOME}/node_modules"',
    )
    return [
        *suites.scripts("memcached", (server, tools.MEMCACHED)),
        Job("frameworks/programs", f"{compare} --cores {TWO_CORES} programs", (*needs, frameworks)),
        Job("frameworks/guides", "python3 -m manual.examples --full", (server, tools.REDIS_CLIENTS, libraries)),
        Job("redis_tcl/suites", f"{compare} --cores 0 tcl tcl_own", (*needs, tools.tool("tcl", "apt_install tcl"))),
        Job("redis_py/commands", f"{compare} --cores 0 redis_py", needs),
        Job("redis_py/json", f"{compare} --cores {TWO_CORES} redis_py_json", needs),
    ]


def services(server: Job) -> list[Job]:
    rstmdb = (server, tools.tool("rstmdb", "install_rstmdb", provides="install_rstmdb"))
    built = builds.build("build/connect", f"cargo build --release {builds.WORKSPACES['connect']}")
    connectors = builds.program("corewheel-connect", built, "release")
    # Debian's package creates the user that runs PostgreSQL.
    postgres_18 = (tools.POSTGRES, tools.conda("postgresql", "18.6"), tools.SQL_PYTHON)
    return [
        suites.etcd("differential", server, "--sequences 100"),
        suites.etcd("failover", server, "--rounds 5 --peer-secret"),
        *(suites.etcd(name, server) for name in ("leases", "etcdctl", "migration")),
        suites.etcd("postgres_failover", server, "", tools.tool("patroni", "apt_install patroni python3-etcd postgresql")),
        suites.etcd("apiserver", server, "", tools.conda("kubernetes-server", "1.34.3")),
        Job("rstmdb/clients", "python3 ci/rcp/clients.py", (*rstmdb, tools.python("rstmdb-client", "rstmdb==0.2.1"))),
        Job("rstmdb/differential", "python3 ci/rcp/differential.py", rstmdb),
        Job("rstmdb/failover", "python3 ci/rcp/failover.py", rstmdb),
        suites.sdk_test("100_workers", server),
        *suites.connect(server, connectors),
        Job("connect/chart", "flock target/chart.lock python3 ci/package/chart_connectors.py", (server, connectors)),
        Job("connect/postgres_18", "python3 ci/connect/full/postgres_18.py", (server, connectors, *postgres_18)),
    ]


def search(server: Job) -> list[Job]:
    python = tools.python(
        "search",
        '"$REDIS_PY" redisvl==0.30.0 redis-om==1.2.0 pytest==9.2.0 pytest-asyncio==1.5.0',
        "langchain-redis==0.2.6 langgraph==1.3.7 langgraph-checkpoint-redis==0.5.2",
    )
    # LlamaIndex needs older releases of RedisVL and redis-py.
    llamaindex = tools.python("llamaindex", "llama-index-vector-stores-redis==0.9.0 llama-index-core==0.14.26")
    needs = (server, python, tools.tool("redis-om", "npm_install ci/search", needs=(tools.NODE,)))
    return [
        Job("search/clients", "python3 ci/search/clients.py", needs),
        Job("search/frameworks", "python3 ci/search/frameworks.py", needs),
        Job("search/redis_py", 'python3 ci/search/redis_py_suite.py "$TOOLS/search"', needs),
        Job("search/llamaindex", "python3 ci/search/llamaindex.py", (server, llamaindex)),
    ]


def sql(server: Job) -> list[Job]:
    applications = Job("sql/applications", "bash ci/sql/applications/run", (server, builds.sql_program()))
    servers = Job("sql/servers", "bash ci/sql/applications/run_servers", (server, builds.sql_program()))
    in_locale = [
        Job(f"sql/en_us_{name}", f"SQL_LOCALE=en_US.UTF-8 python3 ci/sql/{name}.py --quick", suites.sql_needs(server))
        for name in ("scalars", "queries", "analytics", "views", "dump", "tables", "indexes", "inventory_functions")
    ]
    bulk_flags = "--rows 1000000 --maxmemory 128mb --disk-limit 4gb --sql-query-memory-mb 64 --sql-mib-max 200"
    bulk = Job("sql/bulk", f"python3 ci/perf/sql_bulk.py {bulk_flags}", suites.sql_needs(server))
    # The default maxmemory is 80% of a container's.
    container_flags = "--rows 2500000 --maxmemory 512mb --disk-limit 10gb --available-mib 640"
    in_container = Job("sql/bulk_in_container", f"python3 ci/perf/sql_bulk.py {container_flags}", suites.sql_needs(server))
    return [*suites.scripts("sql", suites.sql_needs(server)), *in_locale, bulk, in_container, applications, servers]


def distributed_sql(server: Job) -> list[Job]:
    partitioned = "SQL_PARTITIONS=3"
    spread = "PGOPTIONS='-c corewheel.spread_tables=on'"
    commands = {
        "transactions": "python3 ci/sql/distributed.py",
        "queries": "python3 ci/sql/distributed_queries.py",
        "faults": "python3 ci/replica_set/distributed_sql.py",
        "staged_plans": f"{partitioned} SQL_DISTRIBUTED=1 python3 ci/sql/plans.py --quick Modes",
        "staged_queries": f"{partitioned} SQL_DISTRIBUTED=1 python3 ci/sql/queries.py --quick",
    }
    for name in ("isolation", "plans", "queries"):
        commands[f"partitioned_{name}"] = f"{partitioned} python3 ci/sql/{name}.py --quick"
    for name in ("analytics", "continuous", "cursors", "failover", "indexes", "isolation", "tables", "views"):
        commands[f"spread_{name}"] = f"{spread} python3 ci/sql/{name}.py --quick"
    built = builds.build("build/sql_cluster", "cargo build --release --locked --bin sql-cluster")
    cluster = builds.program("sql-cluster", built, "release")
    on_model = "--lib simulation -- --skip on_raft"
    on_raft = builds.cargo_test("distributed_sql/raft_simulator", "sql", "--lib on_raft", seeds(100))
    return [
        dataclasses.replace(on_raft, needs=(*on_raft.needs, cluster)),
        builds.cargo_test("distributed_sql/simulator", "sql", on_model, f"{seeds(1000)} COREWHEEL_SIM_GROUPS=16"),
        *(Job(f"distributed_sql/{name}", command, suites.sql_needs(server)) for name, command in commands.items()),
    ]


def deployment(server: Job) -> list[Job]:
    needs = (server, builds.sql_program(), tools.PEERS)
    azurite = tools.tool(
        "azurite",
        'npm install --silent --no-audit --no-fund --prefix "$TOOLS/azurite" azurite@3.38.0',
        needs=(tools.NODE, tools.python("clouds", "azure-storage-blob==12.32.1")),
        provides='PATH="$TOOLS/azurite/node_modules/.bin:$PATH"',
    )
    operator = builds.program("corewheel-operator", builds.development_build("operator"))
    return [
        Job("deployment/chart", "python3 ci/package/chart_features.py", needs),
        Job("deployment/templates", "bash ci/package/templates", needs),
        Job("deployment/metrics", f"python3 ci/conformance/observed.py {SERVER} --sql", needs),
        Job("deployment/otlp", "python3 ci/conformance/otlp.py", (server, tools.python("otlp", "opentelemetry-proto==1.46.2"))),
        Job("deployment/clouds", "python3 ci/durable/clouds.py", (server, azurite, tools.S3)),
        Job("deployment/downloads", "python3 ci/durable/cut_downloads.py", (server, tools.S3)),
        Job("kubernetes/operator", "bash ci/kubernetes/run", (*needs, operator)),
    ]


def packages(server: Job) -> list[Job]:
    """Builds every program as for a release. COREWHEEL names a server to package instead."""
    needs = [tools.LIBCLANG, tools.tool("packaging", "apt_install dpkg-dev lintian")]
    if os.environ.get("COREWHEEL"):
        needs.append(server)
    built = builds.build("packages/build", 'PROGRAM="${COREWHEEL:-}" bash ci/package/release', *needs)
    use_clients = "source ci/package/common.sh\nuse_crane\nuse_helm\nuse_twine"
    clients = tools.tool("publishing", "apt_install gnupg", use_clients, needs=(tools.NODE,), provides=use_clients)
    portable = builds.build("packages/portable", "bash ci/package/portable", clients)
    return [
        Job("packages/installed", "bash ci/package/installed", (built, tools.PEERS)),
        Job("packages/publishing", "python3 ci/package/test_publish.py", (portable, clients)),
        Job("image/docker", "bash ci/package/docker"),
    ]


def arm() -> Job:
    built = builds.build("arm/build", "bash ci/package/arm build")
    return Job("arm/smoke", "bash ci/package/arm test", (built, tools.PEERS))


def coverage() -> Job:
    """Line coverage of the Rust tests: a table by file in the log, and an HTML report. The tools must match the LLVM of rustc."""
    llvm = tools.tool(
        "llvm",
        '''conda_install llvm-tools "$(rustc -vV | sed -n 's/^LLVM version: //p')"''',
        provides='export LLVM_COV="$TOOLS/llvm-tools/bin/llvm-cov" LLVM_PROFDATA="$TOOLS/llvm-tools/bin/llvm-profdata"',
    )
    command = 'cargo llvm-cov --locked --workspace --html --output-dir "$CI_LOGS/coverage"\ncargo llvm-cov report'
    return Job("coverage/rust", command, (llvm, tools.conda("cargo-llvm-cov", "0.8.5")))
