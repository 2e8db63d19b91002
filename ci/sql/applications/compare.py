"""Runs each application on a new database of ours and of PostgreSQL. It must succeed on both and print the same.

An application finds its database in the libpq environment variables and in DATABASE_URL, and starts in an empty directory.
"""

import difflib
import subprocess
import sys
import tempfile
from pathlib import Path

from judge.sql import Endpoint, Postgres, SqlServer

HERE = Path(__file__).resolve().parent
INTERPRETERS = {".cjs": ["node"], ".java": ["java", "-cp", "/usr/share/java/postgresql.jar"], ".py": [sys.executable], ".rb": ["ruby"]}
# Synapse refuses to start in any other locale.
DATABASE_OPTIONS = {"synapse_server": "LOCALE 'C' TEMPLATE template0"}


def output(program: Path, endpoint: Endpoint) -> list[str]:
    database = program.stem.lower()
    with endpoint.connect() as connection:
        connection.execute(f"CREATE DATABASE {database} {DATABASE_OPTIONS.get(database, '')}")
    env = endpoint.env() | {"PGDATABASE": database, "DATABASE_URL": endpoint.dsn(database)}
    with tempfile.TemporaryDirectory() as folder:
        command = [*INTERPRETERS[program.suffix], str(program)]
        result = subprocess.run(command, env=env, cwd=folder, capture_output=True, text=True, timeout=900, check=False)
    if result.returncode != 0 or not result.stdout:
        # With the port in each line, a failure that both servers share still shows in the difference.
        lines = ["failed", *(result.stdout[-1500:] + result.stderr[-3500:]).splitlines()]
        return [f"port {endpoint.port}: {line}" for line in lines]
    return result.stdout.splitlines()


def main() -> None:
    programs = {path.stem: path for path in sorted((HERE / "programs").iterdir()) if path.suffix in INTERPRETERS}
    failed = []
    with SqlServer() as ours, Postgres() as reference:
        for name in sys.argv[1:] or programs:
            expected, actual = (output(programs[name], endpoint) for endpoint in (reference, ours))
            print(f"{name}: {'ok' if actual == expected else 'FAILED'}", flush=True)
            if actual != expected:
                failed.append(name)
                print("\n".join(difflib.unified_diff(expected, actual, "PostgreSQL", "Corewheel", n=0, lineterm="")), flush=True)
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
