"""WebAssembly modules for tests. `bash ci/plugins/build` installs the assembler and compiles the samples."""

import subprocess
from pathlib import Path

SAMPLES = Path(__file__).resolve().parents[2] / "target/ci/wasm"


def sample(name: str) -> bytes:
    return (SAMPLES / f"{name}.wasm").read_bytes()


def assemble(fields: str) -> bytes:
    """Compiles the contents of a module in the text format."""
    return subprocess.run(["wat2wasm", "-", "--output=-"], input=f"(module {fields})".encode(), stdout=subprocess.PIPE, check=True).stdout


def library(name: str, module: bytes, options: str = "") -> bytes:
    """The argument of `FUNCTION LOAD`."""
    return f"#!wasm name={name} {options}\n".encode() + module
