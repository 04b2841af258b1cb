"""The command `edgewater deploy`, which uploads a function file or a bundle as a release and follows its rollout."""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from edgewater.protocol.decoding_types import prepare_type
from edgewater.text.escaping import escape_text
from edgewater.text.units import format_size
from lake.devices.selector import SELECTOR_HELP

from .controller_options import (
    add_dir_option,
    add_rollout_options,
    connect,
    get_rollout_options,
    print_line,
)

if TYPE_CHECKING:
    from edgewater.protocol.releases import Manifest, Platform
    from edgewater_server.fleet.controller.api_types import TargetDevice
    from edgewater_server.fleet.controller.client import ControllerClient
    from edgewater_server.fleet.releases.build import Release
    from edgewater_server.fleet.releases.bundles import Bundle

_EXAMPLES = """\
examples:
  edgewater deploy boiler.py --to site=north
  edgewater deploy boiler.py                    to the devices that have it now
  edgewater deploy boiler.py --to all --dry-run
  edgewater deploy edgewater-0.11.0-aarch64.pyz --to all     upgrade the agents
"""


def add_deploy_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater deploy` to its parser."""
    parser.description = (
        "Sends a function file, with the packages and files that its PEP 723 header names, to one device, then to 10 % "
        "and then to all. If it fails its trial there, the devices return to the previous revision. The exit status is "
        "1 if the rollout is rolled back or pauses, or if a device fails. Ctrl-C detaches, and the rollout goes on. "
        "A bundle upgrades the agent in the same way, on the devices that accept upgrades."
    )
    parser.epilog = _EXAMPLES
    parser.add_argument(
        "file", type=Path, help="the function file, after which the deployment is named, or a bundle (.pyz)"
    )
    parser.add_argument("--to", metavar="TARGETS", help=f"{SELECTOR_HELP} (default: the present targets)")
    add_rollout_options(parser)
    parser.add_argument(
        "--overwrite", action="store_true", help="after a restore, discard the changes that only the devices still have"
    )
    parser.add_argument("--upgrade", action="store_true", help="choose the newest packages instead of the pinned ones")
    parser.add_argument(
        "--platform",
        action="append",
        default=[],
        metavar="MACHINE/PYTHON",
        help="also build for devices that have not reported yet, such as aarch64/3.11; can be repeated",
    )
    parser.add_argument(
        "--find-links",
        action="append",
        default=[],
        metavar="FOLDER",
        help="a folder or URL with more wheels, besides pip's indexes; can be repeated",
    )
    add_dir_option(parser)
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    import tempfile

    from edgewater.protocol.releases import release_version
    from edgewater_server.fleet.controller.api_types import DeployRequest
    from edgewater_server.fleet.releases.build import NoPlatformError, build_release, read_source
    from edgewater_server.fleet.releases.platforms import parse_platform
    from edgewater_server.fleet.releases.upload import upload_release

    from .deployment_config import check_stored_values, print_warnings
    from .rollout_progress import describe_devices, explain_unreached, follow_rollout

    if arguments.file.suffix == ".pyz":
        return _deploy_bundle(arguments)
    source = read_source(arguments.file)
    if source.header.warning:
        print(f"edgewater: warning: {escape_text(source.header.warning)}", file=sys.stderr)
    extra_platforms = [parse_platform(text) for text in arguments.platform]
    client = connect(arguments)
    releases = _list_releases(client, source.name)
    if arguments.to is None and not releases:
        raise RejectError(f"{source.name} is not deployed anywhere; add --to with {SELECTOR_HELP}")
    devices = client.list_targets(source.name, arguments.to)
    manifests = _read_manifests(client, releases)
    # The pins are those that the targeted devices run, so that a trial of --upgrade elsewhere does not spread.
    in_use = [digest for digest in releases if any(device.release == digest for device in devices)] or releases
    with tempfile.TemporaryDirectory(prefix="edgewater-deploy-") as folder:
        try:
            release = build_release(
                source,
                [*filter(None, map(_get_platform, devices)), *extra_platforms],
                Path(folder),
                previous=manifests.get(in_use[-1]) if in_use and not arguments.upgrade else None,
                find_links=arguments.find_links,
                on_fetch=lambda platform: print(escape_text(f"fetching the wheels for {platform}"), file=sys.stderr),
            )
        except NoPlatformError as error:
            if any(device.accepts for device in devices):
                raise
            raise RejectError(f"nothing was deployed: {explain_unreached(devices)}\n{error}") from None
        if not arguments.dry_run:
            upload_release(client, release)
    print_warnings([*release.warnings, *check_stored_values(client, source.name, release.manifest.config)])
    request = DeployRequest(
        release=release.digest, to=arguments.to, overwrite=arguments.overwrite, **get_rollout_options(arguments)
    )
    result = client.deploy(source.name, request)
    print_line(
        f"{source.name} revision {result.revision}{'' if result.changed else ' (unchanged)'}, "
        f"version {release_version(release.digest)}: {describe_devices(result.devices)}"
    )
    _print_release(release, result.devices, manifests, dry_run=arguments.dry_run)
    return 0 if arguments.dry_run else follow_rollout(client, source.name, result)


def _read_manifests(client: ControllerClient, releases: Sequence[str]) -> dict[str, Manifest]:
    """Return the manifests by digest, without those that the controller has lost. Deploying is how they come back."""
    from edgewater.protocol.releases import decode_manifest

    manifests = {}
    for digest in set(releases):
        try:
            manifests[digest] = decode_manifest(client.read_manifest(digest))
        except RejectError as error:
            print(f"edgewater: warning: the versions of packages are chosen anew, because {error}", file=sys.stderr)
    return manifests


def _deploy_bundle(arguments: argparse.Namespace) -> int:
    from edgewater.protocol.deployments import AGENT_DEPLOYMENT
    from edgewater.protocol.releases import release_version
    from edgewater_server.fleet.controller.api_types import UPGRADE_OPT_IN, DeployRequest
    from edgewater_server.fleet.releases.bundles import read_bundle
    from edgewater_server.fleet.releases.upload import upload_release

    from .rollout_progress import describe_devices, follow_rollout, print_dry_run

    if arguments.upgrade or arguments.platform or arguments.find_links:
        raise RejectError("a bundle has its packages already; leave out --upgrade, --platform and --find-links")
    bundle = read_bundle(arguments.file)
    client = connect(arguments)
    _check_platforms(bundle, client.list_targets(AGENT_DEPLOYMENT, arguments.to))
    if not arguments.dry_run:
        upload_release(client, bundle.release)
    request = DeployRequest(
        release=bundle.release.digest,
        to=arguments.to,
        overwrite=arguments.overwrite,
        is_agent=True,
        **get_rollout_options(arguments),
    )
    result = client.deploy(AGENT_DEPLOYMENT, request)
    print_line(
        f"{AGENT_DEPLOYMENT} revision {result.revision}{'' if result.changed else ' (unchanged)'}, "
        f"version {release_version(bundle.release.digest)}: {describe_devices(result.devices, AGENT_DEPLOYMENT)}"
    )
    size = format_size(bundle.release.manifest.files[0].size)
    print_line(f"agent {bundle.version} for {bundle.machine}, {size} to download per device")
    if {device.accepts for device in result.devices} == {True, False}:
        print_line(f"a device accepts upgrades after `{UPGRADE_OPT_IN}`")
    if arguments.dry_run:
        print_dry_run(result.devices, [], {}, AGENT_DEPLOYMENT)
        return 0
    return follow_rollout(client, AGENT_DEPLOYMENT, result)


def _check_platforms(bundle: Bundle, devices: Sequence[TargetDevice]) -> None:
    for device in devices:
        if device.accepts and (platform := _get_platform(device)) and not bundle.runs_on(platform):
            raise RejectError(
                f"the bundle is for {bundle.machine} with Python {', '.join(bundle.pythons)}, but {device.device} is "
                f"{platform}; nothing was deployed. Give each kind of device its own bundle, with a narrower --to"
            )


def _list_releases(client: ControllerClient, name: str) -> list[str]:
    """Return the releases that the deployment's targets get, the newest last."""
    statuses = (status for status in client.list_deployments() if status.name == name)
    return [target.release for status in statuses for target in status.targets if target.release]


def _get_platform(device: TargetDevice) -> Platform | None:
    """Return the platform that the device has reported, if it is complete enough to choose wheels for."""
    import msgspec

    from edgewater.protocol.releases import Platform

    platform = msgspec.convert(device.platform or {}, prepare_type(Platform))
    return platform if platform.machine and platform.python else None


def _print_release(
    release: Release, devices: Sequence[TargetDevice], manifests: dict[str, Manifest], *, dry_run: bool
) -> None:
    from edgewater.protocol.releases import Platform
    from edgewater_server.fleet.releases.build import count_download_bytes, list_pins

    from .rollout_progress import print_dry_run

    platforms_by_pins: dict[str, list[str]] = {}
    for build in release.manifest.builds:
        pins = ", ".join(list_pins(build.wheels)).replace("==", " ") or "no packages"
        platforms_by_pins.setdefault(pins, []).append(str(build.platform))
    for pins, platforms in platforms_by_pins.items():
        print_line(f"built for {' and '.join(dict.fromkeys(platforms))}: {pins}")
    kinds = {
        device.device: (_get_platform(device) or Platform(), device.release) for device in devices if device.accepts
    }
    sizes = {kind: count_download_bytes(release, kind[0], manifests.get(kind[1])) for kind in set(kinds.values())}
    if dry_run:
        cells = {device: [str(kind[0]), format_size(sizes[kind])] for device, kind in kinds.items()}
        print_dry_run(devices, ["PLATFORM", "DOWNLOAD"], cells)
    elif any(sizes.values()):
        print_line(f"at most {format_size(max(sizes.values()))} to download per device")
