#!/usr/bin/env python3
"""Says what the program is made of, in CycloneDX: every crate that is linked into it, with licence, source and checksum.

    python3 ci/package/bom.py [--target x86_64-unknown-linux-gnu] >corewheel.cdx.json

It depends on Cargo.lock and the target alone: no day, no folder and no chance is in it. What only builds or tests the program is left out.
"""

import argparse
import json
import os
import subprocess
import sys
import tomllib

ROOT = os.path.normpath(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))
PROGRAM = "engine"


def linked(metadata, program):
    """The packages that the program is linked of, and which of them each one needs."""
    packages = {package["id"]: package for package in metadata["packages"]}
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    # Macros run in the compiler, and so does whatever they are made of.
    is_macro = lambda name: any("proc-macro" in target["kind"] for target in packages[name]["targets"])
    needs, waiting = {}, [next(name for name, package in packages.items() if package["name"] == program and package["source"] is None)]
    while waiting:
        name = waiting.pop()
        if name not in needs:
            deps = [dep["pkg"] for dep in nodes[name]["deps"] if any(kind["kind"] is None for kind in dep["dep_kinds"])]
            needs[name] = sorted(dep for dep in deps if not is_macro(dep))
            waiting += needs[name]
    return packages, needs


def reference(package):
    return f"pkg:cargo/{package['name']}@{package['version']}"


def component(package, checksums):
    told = {
        "type": "library",
        "bom-ref": reference(package),
        "name": package["name"],
        "version": package["version"],
        "purl": reference(package),
        "description": (package["description"] or "").strip(),
        # Old crates write "or" as a slash.
        "licenses": [{"expression": " ".join((package["license"] or "NOASSERTION").replace("/", " OR ").split())}],
        "externalReferences": [{"type": "vcs", "url": package["repository"]}] if package["repository"] else [],
    }
    checksum = checksums.get((package["name"], package["version"]))
    if checksum:
        told["hashes"] = [{"alg": "SHA-256", "content": checksum}]
    return {name: value for name, value in told.items() if value}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--target", help="the platform of the program; this machine's if not said")
    folders = {"sql": "sql", "connect": "connect", "operator": "packaging/operator"}
    for name in folders:
        parser.add_argument(f"--{name}", dest="workspace", action="store_const", const=name, help=f"describe corewheel-{name}")
    options = parser.parse_args()
    root = os.path.join(ROOT, folders[options.workspace]) if options.workspace else ROOT
    program = f"corewheel-{options.workspace}" if options.workspace else PROGRAM
    host = next(line.split()[1] for line in subprocess.check_output(["rustc", "-vV"], text=True).splitlines() if line.startswith("host:"))
    words = ["cargo", "metadata", "--format-version", "1", "--locked", "--filter-platform", options.target or host]
    packages, needs = linked(json.loads(subprocess.check_output(words, cwd=root)), program)
    with open(os.path.join(root, "Cargo.lock"), "rb") as file:
        checksums = {(package["name"], package["version"]): package.get("checksum") for package in tomllib.load(file)["package"]}
    (whole,) = (packages[name] for name in needs if packages[name]["name"] == program)
    parts = sorted((packages[name] for name in needs if packages[name] is not whole), key=reference)
    json.dump(
        {
            "$schema": "http://cyclonedx.org/schema/bom-1.5.schema.json",
            "bomFormat": "CycloneDX",
            "specVersion": "1.5",
            "version": 1,
            "metadata": {"component": component(whole, checksums) | {"type": "application", "name": program if options.workspace else "corewheel"}},
            "components": [component(package, checksums) for package in parts],
            "dependencies": [
                {"ref": reference(packages[name]), "dependsOn": sorted(reference(packages[dep]) for dep in needs[name])}
                for name in sorted(needs, key=lambda name: reference(packages[name]))
            ],
        },
        sys.stdout,
        indent=2,
    )
    print()


if __name__ == "__main__":
    main()
