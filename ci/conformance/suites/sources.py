"""Downloads test suites through the package managers and verifies them before they are unpacked."""

import hashlib
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path


def from_debian(package: str, release: str, sha256: str, destination: str) -> None:
    """Unpacks a source package's upstream archive. Uses the machine's mirror without changing its APT state."""
    query = ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)", f"Release: {release}"]
    mirrors = subprocess.check_output(query, text=True).split()
    if not mirrors:
        raise SystemExit(f"APT has no source for Debian {release}")
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "lists/partial").mkdir(parents=True)
        Path(scratch, "sources.list").write_text(f"deb-src {mirrors[0]} {release} main\n")
        apt = ["apt-get", "-qq", f"-oDir::Etc::SourceList={scratch}/sources.list", "-oDir::Etc::SourceParts=-",
               f"-oDir::State::Lists={scratch}/lists", f"-oDir::Cache={scratch}"]
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "source", "--download-only", "--tar-only", package], cwd=scratch, check=True)
        unpack(Path(scratch), sha256, destination)


def from_pypi(package: str, version: str, sha256: str, destination: str) -> None:
    """Unpacks a source distribution. pip gets the hash too, because it runs the package's build backend to read its metadata."""
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "requirements.txt").write_text(f"{package}=={version} --hash=sha256:{sha256}\n")
        subprocess.run([sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", package, "-r", "requirements.txt"],
                       cwd=scratch, check=True)
        unpack(Path(scratch), sha256, destination)


def unpack(downloads: Path, sha256: str, destination: str) -> None:
    (archive,) = downloads.glob("*.tar.gz")
    actual = hashlib.sha256(archive.read_bytes()).hexdigest()
    if actual != sha256:
        raise SystemExit(f"{archive.name} has SHA-256 {actual}, expected {sha256}")
    with tarfile.open(archive) as source:
        source.extractall(destination, filter="data")
