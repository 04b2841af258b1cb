"""Choose the platforms for which wheels are resolved, and describe each in the terms of uv and pip."""

import re
from collections.abc import Iterable

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.releases import Platform

_MACHINES = ("aarch64", "armv6l", "armv7l", "i686", "riscv64", "x86_64")
_MACHINE_ALIASES = {"amd64": "x86_64", "arm64": "aarch64", "armv6": "armv6l", "armv7": "armv7l"}
_UV_MACHINES = ("aarch64", "x86_64")
_UV_GLIBC_MINORS = (17, 28, *range(31, 41))
_LEGACY_TAGS = {17: "manylinux2014", 12: "manylinux2010", 5: "manylinux1"}
_LIBC_VERSION_DEFAULTS = {"glibc": "2.31", "musl": "1.2"}
"""Debian 11 and Ubuntu 20.04 have glibc 2.31."""


def parse_platform(text: str) -> Platform:
    """Parse `MACHINE/PYTHON` or `MACHINE/PYTHON/musl`. Raise RejectError for anything else."""
    match = re.fullmatch(r"(\w+)/(3\.[1-9][0-9])(?:/(musl))?", text)
    machine = _MACHINE_ALIASES.get(match[1], match[1]) if match else ""
    if match is None or machine not in _MACHINES:
        raise RejectError(
            f"--platform is {quote_value(text)}; write it like aarch64/3.11, or aarch64/3.11/musl for Alpine; "
            f"the machines are {', '.join(_MACHINES)}"
        )
    libc = match[3] or "glibc"
    return Platform(machine, match[2], libc, _LIBC_VERSION_DEFAULTS[libc])


def merge_platforms(platforms: Iterable[Platform]) -> list[Platform]:
    """Return one platform for each machine, Python and C library, with the oldest version of that library."""
    oldest: dict[tuple[str, str, str], Platform] = {}
    for platform in sorted(platforms, key=_get_libc_minor):
        oldest.setdefault((platform.machine, platform.python, platform.libc), platform)
    return [oldest[key] for key in sorted(oldest)]


def _get_libc_minor(platform: Platform) -> int:
    version = platform.libc_version or _LIBC_VERSION_DEFAULTS.get(platform.libc, "2.17")
    return int(version.partition(".")[2])


def get_uv_platform(platform: Platform) -> str | None:
    """Return the value for uv's `--python-platform`, or None if uv has none for this machine."""
    if platform.machine not in _UV_MACHINES:
        return None
    if platform.libc == "musl":
        return f"{platform.machine}-unknown-linux-musl"
    minor = max((minor for minor in _UV_GLIBC_MINORS if minor <= _get_libc_minor(platform)), default=17)
    return f"{platform.machine}-manylinux_2_{minor}"


def format_marker(platform: Platform) -> str:
    """Return an environment marker (PEP 508) that holds on this platform."""
    return (
        f"sys_platform == 'linux' and platform_machine == '{platform.machine}' and os_name == 'posix' and "
        f"python_version == '{platform.python}' and implementation_name == 'cpython' and "
        "platform_python_implementation == 'CPython'"
    )


def list_wheel_tags(platform: Platform) -> list[str]:
    """Return the platform tags of the wheels that run on this platform, the best first."""
    tags = []
    for minor in range(_get_libc_minor(platform), -1, -1):
        if platform.libc == "musl":
            tags.append(f"musllinux_1_{minor}")
        elif minor >= 5:
            tags += [f"manylinux_2_{minor}", *([_LEGACY_TAGS[minor]] if minor in _LEGACY_TAGS else [])]
    # piwheels and `pip wheel` on a device produce the last of these.
    return [f"{tag}_{platform.machine}" for tag in (*tags, "linux")]
