"""Build small wheels, and keep pip and uv away from every package index."""

import os
import re
import zipfile
from collections.abc import Sequence
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement


def build_wheel(folder: Path, name: str, version: str, tag: str = "py3-none-any", requires: Sequence[str] = ()) -> Path:
    """Write a wheel whose one module has the attributes VERSION and TAG."""
    folder.mkdir(parents=True, exist_ok=True)
    path, info = folder / f"{name}-{version}-{tag}.whl", f"{name}-{version}.dist-info"
    files = {
        f"{name}.py": f"VERSION = {version!r}\nTAG = {tag!r}\n",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        + "".join(f"Requires-Dist: {requirement}\n" for requirement in requires),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n",
        f"{info}/RECORD": "",
    }
    with zipfile.ZipFile(path, "w") as wheel:
        for file_name, text in files.items():
            wheel.writestr(zipfile.ZipInfo(file_name), text)
    return path


def pack_installed_package(folder: Path, name: str) -> Path:
    """Write a wheel of a package that is installed here."""
    folder.mkdir(parents=True, exist_ok=True)
    distribution = metadata.distribution(name)
    tag = re.findall(r"Tag: (\S+)", distribution.read_text("WHEEL"))[-1]
    path = folder / f"{name.replace('-', '_')}-{distribution.version}-{tag}.whl"
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as wheel:
        for file in distribution.files:
            if not {"..", "__pycache__"} & set(file.parts):
                wheel.write(file.locate(), str(file))
    return path


def pack_with_dependencies(folder: Path, name: str) -> None:
    """Write wheels of a package that is installed here, and of all that it needs."""
    pack_installed_package(folder, name)
    for requirement in map(Requirement, metadata.requires(name) or ()):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            pack_with_dependencies(folder, requirement.name)


def offline_pip_variables(cache: Path) -> dict[str, str]:
    """Return environment variables with which only `--find-links` provides packages."""
    return {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "", "UV_CACHE_DIR": str(cache)}
