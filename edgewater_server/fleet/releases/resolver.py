"""Resolve requirements for another machine with uv, and download their wheels with pip.

pip cannot resolve alone, because it evaluates environment markers for the machine on which it runs. Both programs use
the indexes that pip is configured with, and keep downloads in their own caches.

Guarantees: nothing is built from source, so no code of a package runs on this machine.
"""

import functools
import importlib.util
import os
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from edgewater.errors import RejectError, StopError
from edgewater.install_advice import advise_install
from edgewater.protocol.releases import Platform
from edgewater.system.pip_settings import build_uv_environment, list_uv_options, parse_pip_settings

from .platforms import format_marker, get_uv_platform, list_wheel_tags
from .requirements import AGENT_PACKAGES

_TIMEOUT_S = 1800
_OUTPUT_LINES_SHOWN = 12
_PIN = re.compile(r"^[A-Za-z0-9._-]+==[^\s;]+", re.MULTILINE)


class WheelResolver:
    """Downloads wheels into `folder`, from pip's indexes and from the folders or pages in `find_links`."""

    def __init__(self, folder: Path, find_links: Sequence[str] = ()) -> None:
        self._folder = folder
        self._find_links = find_links
        for location in find_links:
            if "://" not in location and not os.path.exists(location):
                raise RejectError(f"--find-links {location} does not exist; give a folder of wheels, or a URL")

    def fetch_wheels(self, requirements: Sequence[str], platform: Platform, pins: Sequence[str] = ()) -> list[Path]:
        """Return the wheels for `requirements`, preferring the versions in `pins` (`name==version`).

        Raise RejectError if there is no set of wheels for the platform, and StopError if uv or pip cannot work.
        """
        folder = self._folder / f"{platform.machine}-{platform.python}-{platform.libc}"
        folder.mkdir()
        if resolved := self._resolve(requirements, platform, pins, folder):
            self._download(resolved, platform, folder)
        return sorted(folder.glob("*.whl"))

    def _resolve(self, requirements: Sequence[str], platform: Platform, pins: Sequence[str], folder: Path) -> list[str]:
        inputs, output, overrides = (folder / name for name in ("requirements.in", "pins.txt", "overrides.txt"))
        inputs.write_text("\n".join(requirements), "utf-8")
        # uv keeps the versions that it finds in its output file, as far as the requirements allow.
        output.write_text("\n".join(pins), "utf-8")
        overrides.write_text("".join(f"{name}; sys_platform == 'none'\n" for name in AGENT_PACKAGES), "utf-8")
        settings = "[tool.uv]\n"
        if uv_platform := get_uv_platform(platform):
            target = f"--python-platform={uv_platform}"
        else:
            # A universal resolution, limited to one environment, is the only way to name any other machine.
            target = "--universal"
            marker = format_marker(platform)
            settings += f'environments = ["{marker}"]\nrequired-environments = ["{marker}"]\n'
        (folder / "pyproject.toml").write_text(settings, "utf-8")
        result = _run(
            "uv", "pip", "compile", str(inputs), target, "--python-version", platform.python,
            "--python", sys.executable, "--only-binary", ":all:", "--overrides", str(overrides),
            "--output-file", str(output), "--project", str(folder),
            "--no-header", "--no-annotate", "--no-python-downloads", "--quiet", "--color", "never",
            *list_uv_options(self._pip_settings), *(f"--find-links={link}" for link in self._find_links),
            environment=self._make_uv_environment(),
        )  # fmt: skip
        if result.returncode != 0:
            raise _explain_failure(result.stderr, platform, is_missing="No solution found" in result.stderr)
        return [pin for pin in _PIN.findall(output.read_text("utf-8")) if pin.partition("=")[0] not in AGENT_PACKAGES]

    def _download(self, pins: Sequence[str], platform: Platform, folder: Path) -> None:
        result = _run(
            "pip", "download", "--quiet", "--no-input", "--disable-pip-version-check", "--no-deps",
            "--only-binary=:all:", "--implementation=cp", f"--python-version={platform.python}", f"--dest={folder}",
            *(f"--platform={tag}" for tag in list_wheel_tags(platform)),
            *(f"--find-links={link}" for link in self._find_links), *pins,
        )  # fmt: skip
        if result.returncode != 0:
            raise _explain_failure(result.stderr, platform, is_missing="No matching distribution" in result.stderr)

    @functools.cached_property
    def _pip_settings(self) -> dict[str, str]:
        """The settings of `pip download`, from pip's files and environment variables."""
        result = _run("pip", "config", "list")
        if result.returncode != 0:
            raise StopError(
                f"pip's configuration cannot be read; correct it:\n{_shorten(result.stderr + result.stdout)}"
            )
        return parse_pip_settings(result.stdout, "download")

    def _make_uv_environment(self) -> dict[str, str]:
        environment = build_uv_environment(self._pip_settings)
        environment["UV_NO_WRAP"] = "1"
        environment["XDG_CONFIG_HOME"] = str(self._folder)  # It has no uv.toml.
        return environment


def _run(
    program: str, *arguments: str, environment: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    if importlib.util.find_spec(program) is None:
        raise StopError(f"deploying dependencies needs {program}, which is not installed: {advise_install('deploy')}")
    try:
        return subprocess.run(
            [sys.executable, "-P", "-m", program, *arguments],
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise StopError(f"{program} did not finish in {_TIMEOUT_S // 60} minutes; check the package index") from None


def _explain_failure(output: str, platform: Platform, *, is_missing: bool) -> Exception:
    if not is_missing:
        return StopError(
            f"the wheels for {platform} could not be fetched, and nothing was deployed:\n{_shorten(output)}\n"
            "check the network and pip's index (`pip config list`)"
        )
    reason = _shorten(_simplify(output, platform))
    piwheels = (
        "\n- for Raspberry Pi OS, use piwheels: PIP_EXTRA_INDEX_URL=https://www.piwheels.org/simple"
        if platform.machine.startswith("armv")
        else ""
    )
    return RejectError(
        f"the dependencies have no wheels for {platform}, and nothing was deployed:\n{reason}\n"
        f"if the names and versions are right, you can:{piwheels}\n"
        "- build the wheel on such a device (`pip wheel NAME -w FOLDER`), and add --find-links FOLDER\n"
        "- install the package on the devices (`apt install python3-NAME`), and remove it from the header"
    )


def _simplify(output: str, platform: Platform) -> str:
    """Remove uv's references to the markers and settings that this module has generated."""
    output = re.sub(r"\s+for split \(markers: .*\)", "", output)
    output = re.sub(r"`[^`\n]*platform_machine == [^`\n]*`", str(platform), output)
    return re.sub(r"(?m)^\s*hint: .*(tool\.uv|requires-python|--no-build).*$", "", output)


def _shorten(output: str) -> str:
    return "\n".join([line.strip() for line in output.splitlines() if line.strip()][:_OUTPUT_LINES_SHOWN])
