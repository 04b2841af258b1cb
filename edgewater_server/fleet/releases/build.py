"""Build a release: a manifest, the function file, the files that it includes, and wheels for each platform.

While the requirements stay the same, the wheels of the previous release are used again. A change of code therefore
needs no package index and uploads no wheel. When they change, the previous versions are kept where they still fit.

Guarantees: the same files and wheels give the same release. No code of the function or its packages is run.
"""

import ast
import hashlib
import re
import stat
import sys
import warnings
import zipfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import msgspec

from edgewater.errors import LimitError, RejectError
from edgewater.protocol.releases import (
    RELEASE_BYTES_MAX,
    RELEASE_FILES_MAX,
    Build,
    Manifest,
    Platform,
    ReleaseFile,
    check_deployment_name,
    describe_blob,
    encode_manifest,
    select_wheels,
)
from edgewater.scripts.header import ScriptHeader, read_header
from edgewater.scripts.includes import check_local_imports, expand_includes
from edgewater.scripts.wsgi import mentions_app

from .platforms import merge_platforms

_PRIVATE_KEY = re.compile(rb"(?m)^-----BEGIN [A-Z ]*PRIVATE KEY-----")


class NoPlatformError(RejectError):
    """The release needs wheels, but no platform is known."""


@dataclass(frozen=True, slots=True)
class FunctionSource:
    """A function file that has passed the local checks. `files` has it and its included files by relative path."""

    name: str
    header: ScriptHeader
    files: dict[str, Path]
    dependencies: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Release:
    """A manifest, and the content of its files by digest. Wheels of the previous release have no content here."""

    manifest: Manifest
    digest: str
    contents: dict[str, bytes | Path]
    warnings: tuple[str, ...] = ()
    """What will not work as if pip had installed the dependencies. Wheels are examined when they are fetched."""


def read_source(path: Path) -> FunctionSource:
    """Read and check a function file. Raise RejectError if no device could load it."""
    if path.suffix != ".py":
        raise RejectError(f"{path} is not a function file; give a file whose name ends in .py")
    name = check_deployment_name(path.stem)
    if name in sys.stdlib_module_names or name in ("edge_agent", "edgewater", "msgspec"):
        raise RejectError(f"{path} has the name of a module that others import; rename it, as my_{path.name}")
    header = read_header(path)
    source = path.read_bytes()
    try:
        with warnings.catch_warnings(action="ignore"):
            compile(source, path, "exec", dont_inherit=True)
    except (SyntaxError, ValueError, RecursionError) as error:
        location = f"{path}:{error.lineno}" if isinstance(error, SyntaxError) and error.lineno else path
        raise RejectError(f"{location}: {type(error).__name__}: {error.args[0]}; nothing was deployed") from None
    included = expand_includes(path, header.include)
    files = {**included, path.name: path}
    _check_limits(len(files), sum(file.stat().st_size for file in files.values()), "")
    check_local_imports(path, included)
    _check_no_private_key(included)
    # The agent has no WSGI server of its own.
    dependencies = (*header.dependencies, *(["edgewater[http]"] if mentions_app(source) else []))
    return FunctionSource(name, header, files, dependencies)


def _check_no_private_key(included: Mapping[str, Path]) -> None:
    """A broad pattern on the server could otherwise send the keys in the data directory to every device."""
    for name, path in included.items():
        with path.open("rb") as file:
            if _PRIVATE_KEY.search(file.read(16_384)):
                raise RejectError(
                    f"the included file {name} has a private key, which brokers and devices could read; narrow "
                    "`include`, and give the function its key with `edgewater secrets set`"
                )


def build_release(
    source: FunctionSource,
    platforms: Iterable[Platform],
    folder: Path,
    *,
    previous: Manifest | None = None,
    find_links: Sequence[str] = (),
    on_fetch: Callable[[Platform], None] = lambda _: None,
) -> Release:
    """Build the release for `platforms`, downloading wheels into the empty `folder`.

    Without `previous`, the newest versions of all packages are chosen. `on_fetch` is called before each platform's
    wheels are fetched, which can take minutes. Raise RejectError if a wheel is missing or a limit is exceeded, and
    StopError if the package index cannot be used.
    """
    platforms = merge_platforms(platforms)
    _check_syntax_on_targets(source.files[f"{source.name}.py"], platforms)

    contents: dict[str, bytes | Path] = {}
    files = tuple(_add_source_file(contents, name, path) for name, path in sorted(source.files.items()))
    wheels: list[Path] = []
    requirements: tuple[str, ...] = ()
    # A file without these needs no extra `deploy`.
    if source.dependencies or source.header.requires_python:
        from .requirements import check_python_versions, list_requirements

        check_python_versions(source.header.requires_python, platforms)
        requirements = list_requirements(source.dependencies)
    builds = list(previous.builds) if previous and previous.requirements == requirements else []
    if requirements and not platforms and not builds:
        raise NoPlatformError(
            "wheels cannot be chosen until a targeted device has reported its platform; to deploy before that, name "
            "one, as in --platform aarch64/3.11"
        )
    for platform in platforms if requirements else ():
        if not _has_build(builds, platform):
            from .resolver import WheelResolver

            pins = list_pins(_find_wheels_to_keep(previous, platform)) if previous else []
            on_fetch(platform)
            paths = WheelResolver(folder, find_links).fetch_wheels(requirements, platform, pins)
            _check_unpacked_size(files, paths, platform)
            wheels += paths
            builds.append(Build(platform, tuple(_add_file(contents, path.name, path) for path in paths)))
    manifest = Manifest(f"{source.name}.py", files, tuple(builds), source.header.config, requirements)
    encoded = encode_manifest(manifest)
    digest = describe_blob(encoded).digest
    return Release(manifest, digest, {**contents, digest: encoded}, _find_differences(source, wheels))


def _check_syntax_on_targets(path: Path, platforms: Iterable[Platform]) -> None:
    """Raise RejectError if the file is too new for a platform's Python. What `ast` overlooks, the device reports."""
    source = path.read_bytes()
    for platform in platforms:
        if not platform.python:
            continue
        major, minor = map(int, platform.python.split("."))
        try:
            with warnings.catch_warnings(action="ignore"):
                ast.parse(source, feature_version=(major, minor))
        except SyntaxError as error:
            raise RejectError(
                f"{path}:{error.lineno}: SyntaxError: {error.msg}, but there are targets on {platform}; "
                "change the file, or leave those devices out of --to"
            ) from None


def _find_differences(source: FunctionSource, wheels: Sequence[Path]) -> tuple[str, ...]:
    if not source.dependencies:
        return ()
    from .differences import find_differences

    return tuple(find_differences(source.dependencies, wheels))


def _add_source_file(contents: dict[str, bytes | Path], name: str, path: Path) -> ReleaseFile:
    is_executable = bool(path.stat().st_mode & stat.S_IXUSR)
    return msgspec.structs.replace(_add_file(contents, name, path), executable=is_executable)


def _add_file(contents: dict[str, bytes | Path], name: str, path: Path) -> ReleaseFile:
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
        contents[digest] = path
        return ReleaseFile(name, digest, file.tell())


def _has_build(builds: Sequence[Build], platform: Platform) -> bool:
    return bool(builds) and _select_wheels(Manifest("", (), tuple(builds)), platform) is not None


def _select_wheels(manifest: Manifest, platform: Platform) -> tuple[ReleaseFile, ...] | None:
    try:
        return select_wheels(manifest, platform)
    except RejectError:
        return None


def _find_wheels_to_keep(previous: Manifest, platform: Platform) -> Sequence[ReleaseFile]:
    """Return the platform's previous wheels. A new platform starts from the versions of another one."""
    wheels = _select_wheels(previous, platform)
    return previous.builds[0].wheels if wheels is None else wheels


def list_pins(wheels: Iterable[ReleaseFile]) -> list[str]:
    """Return `name==version` for each wheel."""
    parts = (wheel.path.split("-") for wheel in wheels)
    return [f"{name.lower().replace('_', '-')}=={version}" for name, version, *_ in parts]


def _check_unpacked_size(files: Sequence[ReleaseFile], wheels: Sequence[Path], platform: Platform) -> None:
    sizes = [file.size for file in files]
    for wheel in wheels:
        try:
            with zipfile.ZipFile(wheel) as archive:
                sizes += (entry.file_size for entry in archive.infolist() if not entry.is_dir())
        except zipfile.BadZipFile as error:
            raise RejectError(f"the wheel {wheel.name} is damaged: {error}; build or download it again") from None
    _check_limits(len(sizes), sum(sizes), f" on {platform}")


def _check_limits(count: int, size: int, where: str) -> None:
    next_step = "include fewer files, or use smaller packages"
    if count > RELEASE_FILES_MAX:
        raise LimitError(f"the release's number of files{where}", count, RELEASE_FILES_MAX, next_step)
    if size > RELEASE_BYTES_MAX:
        raise LimitError(f"the release's size in bytes{where}", size, RELEASE_BYTES_MAX, next_step)


def count_download_bytes(release: Release, platform: Platform, installed: Manifest | None) -> int:
    """Return the bytes that a device must download if it runs the release `installed`."""
    if installed == release.manifest:
        return 0
    present = _list_sizes(installed, platform) if installed else {}
    needed = _list_sizes(release.manifest, platform)
    return len(encode_manifest(release.manifest)) + sum(needed[digest] for digest in needed.keys() - present.keys())


def _list_sizes(manifest: Manifest, platform: Platform) -> Mapping[str, int]:
    return {file.digest: file.size for file in (*manifest.files, *(_select_wheels(manifest, platform) or ()))}
