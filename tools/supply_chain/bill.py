"""Generate a CycloneDX bill of materials for what users install, and check its licences.

`installed` finds the wheel's dependencies for given extras. cyclonedx-py then describes an environment that holds only
their metadata. The output is reproducible and covers only the current platform and Python version. The timeout is
BILL_TIMEOUT_S.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Collection, Mapping
from importlib import metadata
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from .accepted import Accepted
from .verdicts import Verdict

BILL_TIMEOUT_S = 120.0
ALLOWED = frozenset(
    {
        "0BSD",
        "Apache-2.0",
        "BSD-2-Clause",
        "BSD-3-Clause",
        "ISC",
        "MIT",
        "MIT-0",
        "PSF-2.0",
        "Python-2.0",
        "Unlicense",
        "ZPL-2.1",
        # Packages that name no SPDX identifier; cyclonedx-py then gives what they say.
        "License :: OSI Approved :: Apache Software License",
        "License :: OSI Approved :: BSD License",
        "License :: OSI Approved :: Zope Public License",
        "License :: Repoze Public License",  # BSD's terms, and that changed files say so
    }
)
"""Licences whose only condition is that their text is kept."""


def installed(extras: Collection[str]) -> list[str]:
    """Return the packages that `pip install .[extras]` installs, including edgewater."""
    found: dict[str, set[str]] = {}
    waiting = [("edgewater", set(extras))]
    while waiting:
        name, wanted = waiting.pop()
        new = {"", *wanted} - found.setdefault(name, set())
        found[name] |= new
        for text in metadata.requires(name) or () if new else ():
            requirement = Requirement(text)
            marker = requirement.marker
            if any(marker.evaluate({"extra": extra}) if marker else extra == "" for extra in new):
                waiting.append((canonicalize_name(requirement.name), set(requirement.extras)))
    return sorted(found)


def _metadata_folder(name: str) -> Path:
    """Return the installed package's dist-info folder."""
    file = next(file for file in metadata.files(name) or () if file.name == "METADATA")
    return Path(str(file.locate())).parent


def bill(root: Path, extras: Collection[str]) -> str:
    """Return the bill of materials as JSON. Raise CalledProcessError if the generator fails."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bill-") as folder:
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder], check=True, timeout=BILL_TIMEOUT_S)
        (packages,) = Path(folder).glob("lib/python3*/site-packages")
        for name in installed(extras):
            source = _metadata_folder(name)
            (packages / source.name).symlink_to(source)
        # Checking the document against its schema takes longer than all the rest; the tool's own tests do that.
        options = ["--pyproject", "pyproject.toml", "--output-reproducible", "--no-validate"]
        done = subprocess.run(
            [sys.executable, "-m", "cyclonedx_py", "environment", *options, folder],
            cwd=root,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=BILL_TIMEOUT_S,
            check=False,
        )
    if done.returncode != 0:
        raise subprocess.CalledProcessError(done.returncode, done.args, done.stdout, done.stderr)
    return done.stdout


def licences_of(component: Mapping[str, Any]) -> list[str]:
    """Return a component's declared licences, as identifiers, expressions or free text."""
    found = []
    for one in component.get("licenses", ()):
        named = one.get("license", {})
        found.append(one.get("expression") or named.get("id") or named["name"])
    return sorted(found)


def _allows(expression: str) -> bool:
    """Return whether at least one alternative of a licence expression has only allowed licences."""
    return any(all(part.strip() in ALLOWED for part in choice.split(" AND ")) for choice in expression.split(" OR "))


def refused(document: Mapping[str, Any], accepted: Accepted) -> Verdict:
    """Check that every component's licences are allowed or have an exception for that component."""
    wrong = []
    seen = set()
    for component in document["components"]:
        name = canonicalize_name(component["name"])
        licences = licences_of(component)
        seen |= {(name, licence) for licence in licences}
        wrong += [
            f"{name} {component['version']}: {licence}"
            for licence in licences or ["names no licence"]
            if not _allows(licence) and (name, licence) not in accepted.licences
        ]
    if wrong:
        lines = "licences that are not allowed; use another package, or accept it in requirements/accepted.toml:"
        return Verdict(False, (lines, *wrong))
    if stale := sorted(accepted.licences - seen):
        return Verdict(False, ("accepted, but nothing has it any more; remove it:", *(f"{a}: {b}" for a, b in stale)))
    return Verdict(True, (f"licences of {len(document['components'])} packages allowed",))


def listed(document: Mapping[str, Any]) -> str:
    """Format each component's name, version and licence as text."""
    lines = [f"{one['name']} {one['version']}: {'; '.join(licences_of(one))}" for one in document["components"]]
    return "\n".join(sorted(lines, key=str.lower)) + "\n"


def write(root: Path, folder: Path) -> list[Path]:
    """Write the bill (.cdx.json) and licence list (.licences.txt) for `edgewater-VERSION-device` and `-all`."""
    version = metadata.version("edgewater")
    written = []
    for name, extras in (("device", ()), ("all", ("all",))):
        text = bill(root, extras)
        for suffix, content in ((".cdx.json", text), (".licences.txt", listed(json.loads(text)))):
            written.append(folder / f"edgewater-{version}-{name}{suffix}")
            written[-1].write_text(content, "utf-8")
    return written
