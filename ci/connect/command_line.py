"""`corewheel connect` finds its program, and invalid arguments are refused."""

import codecs
import gzip
import os
import shutil
import signal
import subprocess
import tempfile

from connect._sink import connect
from judge.connectors import CONNECT, Mirror, Source, certificates, corewheel, new_source
from judge.program import COREWHEEL
from judge.suite import run_functions, with_fixture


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
            (Mirror(source.dsn() + "?sslmode=preferred", server), "sslmode must be"),
            (Mirror(source.dsn() + "?sslmod=require", server), "unsupported option sslmod"),
        ]:
            mirror.refuses(cause, status=2)


def wrong_kinds_of_file(source: Source) -> None:
    folder = certificates(source)
    certificate = (folder / "ca.crt").read_bytes()
    files = {
        "empty": b"",
        "blank": b"\nsecret\n",
        "utf16": certificate.decode().encode("utf-16"),
        "gzip": gzip.compress(certificate),
        "text": b"a = 1\n",
    }
    for name, contents in files.items():
        (folder / name).write_bytes(contents)
    with corewheel() as server:
        for flag, name, cause in [
            ("password-file", "empty", "the password (first line) is empty"),
            ("postgres-password-file", "blank", "the password (first line) is empty"),
            ("password-file", "utf16", "expected a password"),
            ("password-file", "app.key", "expected a password"),
            ("cacert", "gzip", "expected a text file"),
            ("cacert", "ca.key", "no PEM certificate"),
            ("cert", "text", "no PEM certificate"),
            ("cert", "app.crt", "no unencrypted PEM private key"),
        ]:
            log = connect("load", source, server, "--tls", f"--{flag}={folder / name}", status=2)
            assert f"{folder / name}: {cause}" in log, log
        for name in ("gzip", "text", "ca.crt"):
            before = (folder / name).read_bytes()
            assert "not a database" in connect("sink", f"sqlite://{folder / name}", server, "--prefix=k:", "--once", status=1)
            assert (folder / name).read_bytes() == before


def a_byte_order_mark_does_not_hide_a_certificate(source: Source) -> None:
    folder = certificates(source)
    source.sql("ALTER SYSTEM SET ssl = on")
    source.restart(signal.SIGINT)
    (folder / "bundle").write_bytes(codecs.BOM_UTF8 + (folder / "ca.crt").read_bytes() + (folder / "other.crt").read_bytes())
    with corewheel() as server:
        connect("sink", f"{source.dsn()}?sslrootcert={folder}/bundle", server, "--prefix=k:", "--once")


if __name__ == "__main__":
    cases = [dispatch, invalid_arguments, wrong_kinds_of_file, a_byte_order_mark_does_not_hide_a_certificate]
    run_functions(with_fixture(new_source, cases))
