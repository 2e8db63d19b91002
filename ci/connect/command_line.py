"""`corewheel connect` finds its program, and invalid arguments are refused."""

import os
import shutil
import subprocess
import tempfile

from connect._harness import CONNECT, COREWHEEL, Mirror, Source, corewheel, run


def dispatch(source: Source) -> None:
    source.fill(3)
    with tempfile.TemporaryDirectory() as folder, corewheel() as server:
        command = [shutil.copy(COREWHEEL, folder), "connect"]
        missing = subprocess.run([*command, "--help"], capture_output=True, text=True, check=False)
        assert missing.returncode == 1 and "cargo build" in missing.stderr, missing
        assert "mirror" in subprocess.check_output([*command, "--help"], env=dict(os.environ, COREWHEEL_CONNECT=CONNECT), text=True)
        shutil.copy(CONNECT, f"{folder}/corewheel-connect")
        mirror = Mirror(source, server)
        mirror.command[:1] = command
        with mirror:
            mirror.wait_equal(source, server)
            assert mirror.stop() == 0


def invalid_arguments(source: Source) -> None:
    with corewheel() as server:
        for mirror, cause in [
            (Mirror(source, server, "t", "u=t:u:"), "overlap"),
            (Mirror(source, server, "t=core"), "overlap"),
            (Mirror(source, server, "t="), "--help"),
            (Mirror(source, server, name="a'b"), "--help"),
            (Mirror(source, server, cacert="ca.crt"), "rediss://"),
            (Mirror(source, server, password_file="missing"), "missing"),
            (Mirror(source.dsn() + "?sslmode=prefer", server), "sslmode must be"),
            (Mirror(source.dsn() + "?sslmod=require", server), "takes only"),
        ]:
            mirror.refuses(cause, status=2)


run([dispatch, invalid_arguments])
