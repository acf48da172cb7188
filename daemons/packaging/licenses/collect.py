#!/usr/bin/env python3
"""Writes the licence texts and notices of all third-party code that a crate links."""

import argparse
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
NOTICE_NAME = re.compile(r"(un)?licen[cs]e|copying|copyright|notice|authors|patents", re.IGNORECASE)

# These crates are published without a licence file.
MISSING_TEXTS = {
    # The file LICENSE of their repository.
    "base64-simd": HERE / "simd.txt",
    "hex-simd": HERE / "simd.txt",
    "vsimd": HERE / "simd.txt",
    # They offer MIT or Apache-2.0, and the text of the latter names no copyright holder.
    "openraft": ROOT / "docs/LICENSE.txt",
    "openraft-rt": ROOT / "docs/LICENSE.txt",
    "openraft-rt-tokio": ROOT / "docs/LICENSE.txt",
}
# These also lack one, but share their repository and licence with another crate.
SIBLINGS = {"s3s-multipart": "s3s", "s3s-rfc2047": "s3s", "tonic-prost": "tonic"}
# Zstandard offers BSD-3-Clause or GPL-2.0. MooseNG uses it under the former.
UNUSED_TEXTS = {("zstd-sys", "zstd/COPYING")}

INTRODUCTION = """\
Third-party software in MooseNG

MooseNG includes the following Rust crates, and the C code that they bundle, without changes.
The source code of each crate is available from its repository, and from Cargo's public
registry under the name and version given here. A text that several crates share appears once.
"""

# An entry of `packages` in the output of `cargo metadata`.
Package = dict[str, Any]


def _run(*command: str) -> str:
    return subprocess.check_output(command, cwd=ROOT, encoding="utf-8").strip()


def _cargo() -> str:
    # The compiler's own Cargo, instead of a wrapper that may come first in PATH.
    own = Path(_run("rustc", "--print", "sysroot")) / "bin/cargo"
    return str(own) if own.exists() else "cargo"


def _linked_packages(crate: str) -> list[Package]:
    # `cargo metadata` merges the features of the whole workspace, so `cargo tree` selects.
    cargo = _cargo()
    edges = "--edges=normal,no-proc-macro"
    tree = _run(cargo, "tree", "--locked", "--prefix=none", edges, "--package", crate)
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}

    host = _run("rustc", "--print", "host-tuple")
    output = _run(cargo, "metadata", "--locked", "--format-version=1", "--filter-platform", host)
    metadata = json.loads(output)
    return [
        package
        for package in metadata["packages"]
        if (package["name"], f"v{package['version']}") in linked
        and package["id"] not in metadata["workspace_members"]
    ]


def _notice_files(package: Package) -> dict[str, Path]:
    # Bundled code has its licences in subdirectories.
    root = Path(package["manifest_path"]).parent
    found = {
        str(path.relative_to(root)): path
        for path in sorted(root.rglob("*"))
        if NOTICE_NAME.match(path.name) and path.is_file() and path.suffix != ".rs"
    }
    return {
        name: path for name, path in found.items() if (package["name"], name) not in UNUSED_TEXTS
    }


def _substitute_files(name: str, packages: list[Package]) -> dict[str, Path]:
    if name in MISSING_TEXTS:
        return {"LICENSE": MISSING_TEXTS[name]}
    for package in packages:
        if package["name"] == SIBLINGS.get(name):
            return _notice_files(package)
    sys.exit(f"the crate {name} has no licence file: add its text to MISSING_TEXTS in {__file__}")


def _render(packages: list[Package]) -> str:
    lines = [INTRODUCTION]
    first_seen: dict[str, str] = {}
    for package in packages:
        title = f"{package['name']} {package['version']}"
        facts = {
            "Licence": package["license"],
            "Authors": ", ".join(package["authors"]),
            "Repository": package["repository"],
        }
        lines += ["=" * 100, f"Crate: {title}"]
        lines += [f"{label}: {value}" for label, value in facts.items() if value]

        files = _notice_files(package) or _substitute_files(package["name"], packages)
        for name, path in files.items():
            text = path.read_text(encoding="utf-8").strip("\n")
            place = f"{name} of {title}"
            first = first_seen.setdefault(" ".join(text.split()), place)
            lines += ["", f"--- {place} ---", "", text if first == place else f"See {first}."]
        lines.append("")
    return "\n".join(lines)


def _main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("crate", help="mooseng-daemons or mooseng-python")
    parser.add_argument("directory", type=Path, help="where to write the files")
    arguments = parser.parse_args()

    notices = _render(_linked_packages(arguments.crate))
    arguments.directory.mkdir(parents=True, exist_ok=True)
    (arguments.directory / "THIRD-PARTY.txt").write_text(notices, encoding="utf-8")

    # rustup installs this file with the compiler, but a distribution's Rust may lack it.
    library = Path(_run("rustc", "--print", "sysroot"), "share/doc/rust/COPYRIGHT-library.html")
    if library.exists():
        shutil.copyfile(library, arguments.directory / "RUST-LIBRARY.html")
    else:
        print(f"warning: {library} is missing, so its notices are left out", file=sys.stderr)


if __name__ == "__main__":
    _main()
