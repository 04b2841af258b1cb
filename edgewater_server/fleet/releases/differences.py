"""Find the ways in which a release will not behave as if pip had installed its dependencies."""

import re
import zipfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from .requirements import find_ignored_pins

_DATA_FILE = re.compile(r"[^/]+\.data/data/(?!(?:share/(?:doc|man|jupyter|licenses)|etc/jupyter|man)/)(.*[^/])")
_HEADER_FILE = re.compile(r"[^/]+\.data/headers/.*[^/]")
_METADATA = re.compile(r"[^/]+\.dist-info/METADATA")
_REQUIREMENT = re.compile(r"(?m)^Requires-Dist: *(.+?)\r?$")


def find_differences(dependencies: Iterable[str], wheels: Iterable[Path]) -> list[str]:
    """Return a warning for each difference. `wheels` are valid archives."""
    warnings = [f"the header {problem}" for problem in find_ignored_pins(dependencies)]
    for wheel in wheels:
        package = wheel.name.partition("-")[0]
        warnings += (f"{package} {problem}" for problem in _inspect_wheel(wheel))
    return list(dict.fromkeys(warnings))


def _inspect_wheel(wheel: Path) -> Iterator[str]:
    with zipfile.ZipFile(wheel) as archive:
        names = archive.namelist()
        for name in filter(_METADATA.fullmatch, names):
            yield from find_ignored_pins(_REQUIREMENT.findall(archive.read(name).decode(errors="replace")))
    if data_file := next(filter(None, map(_DATA_FILE.fullmatch, names)), None):
        yield (
            f"has data files such as {data_file[1]}; they are below sys.prefix, as with pip, but are not found by a "
            "path relative to the package or from a subprocess"
        )
    if any(map(_HEADER_FILE.fullmatch, names)):
        yield "has C headers, which are not installed on devices"
