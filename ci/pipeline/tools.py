"""Jobs that install tools, clients and peer servers. Each is quick if its work is already done."""

from .job import Job, Kind

INSTALL_TIMEOUT_S = 3600

BASICS = Job("tools/basics", "install_basics", kind=Kind.SETUP, timeout_s=INSTALL_TIMEOUT_S)


def tool(name: str, *steps: str, needs: tuple[Job, ...] = (), provides: str = "") -> Job:
    return Job(f"tools/{name}", "\n".join(steps), (BASICS, *needs), Kind.SETUP, provides, timeout_s=INSTALL_TIMEOUT_S)


def on_path(name: str) -> str:
    return f'PATH="$TOOLS/{name}/bin:$PATH"'


def conda(name: str, version: str) -> Job:
    return tool(name, f"conda_install {name} {version}", provides=on_path(name))


def python(name: str, *requirements: str) -> Job:
    """A virtual environment, which becomes the `python3` of the jobs that need it."""
    return tool(f"python-{name}", f"pip_install {name} {' '.join(requirements)}", provides=on_path(name))


NODE = tool("node", "require_node")
PEERS = tool("peers", "install_peers", provides="use_peers")
LIBCLANG = tool("libclang", "apt_install libclang-dev")
HAPROXY = tool("haproxy", "apt_install haproxy")
POSTGRES = tool("postgres", "apt_install postgresql-15 procps locales")
PGBOUNCER = tool("pgbouncer", "apt_install pgbouncer")
POSTGRES_18 = conda("postgresql", "18.6")
ETCD = conda("etcd", "3.4.16")
GO_AND_JAVA = tool("go-and-java", "install_go_and_java", provides="install_go_and_java")
TYPESCRIPT = tool("typescript", "npm_install sdk/typescript", needs=(NODE,))
CONSOLE = tool("console", "npm_install gateway/console", needs=(NODE,))
BROWSER = tool("browser", "apt_install chromium fonts-dejavu-core", needs=(CONSOLE,))
S3 = tool("s3", "python3 -c 'from durable.stores import program; program()'")
WASM = tool("wasm", "bash ci/plugins/build")
REDIS_CLIENTS = tool("redis-clients", "apt_install procps", "bash ci/conformance/run --install", needs=(NODE, PEERS))
MEMCACHED = tool(
    "memcached",
    "apt_install memcached libmemcached-tools python3-pymemcache python3-pylibmc ruby ruby-dalli php-cli php-memcached",
    'npm install --silent --no-audit --no-fund --prefix "$TOOLS/memcached" memjs@1.3.2',
    needs=(NODE,),
    provides='export NODE_PATH="$TOOLS/memcached/node_modules"',
)
SQL_PYTHON = python("sql", "-r ci/sql/requirements.txt")
SQL_CLIENTS = tool(
    "sql-clients",
    "apt_install sysbench postgresql-doc-15",
    'npm install --silent --no-audit --no-fund --prefix "$TOOLS/sql" pg@8',
    needs=(NODE, POSTGRES, SQL_PYTHON, WASM),
    provides='export NODE_PATH="$TOOLS/sql/node_modules"',
)
