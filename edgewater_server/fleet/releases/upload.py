"""Upload the files of a release that the controller does not have yet."""

from edgewater.errors import RejectError
from edgewater_server.fleet.controller.client import ControllerClient

from .build import Release


def upload_release(client: ControllerClient, release: Release) -> None:
    """Upload the missing files, and the manifest last. An interrupted upload continues with the next file."""
    wheels = (wheel for build in release.manifest.builds for wheel in build.wheels)
    names = {file.digest: file.path for file in (*release.manifest.files, *wheels)} | {release.digest: "the manifest"}
    missing = set(client.find_missing_files(list(names)))
    for digest, name in names.items():
        if digest not in missing:
            continue
        if digest not in release.contents:
            raise RejectError(f"the controller no longer has {name} of the previous release; add --upgrade")
        client.upload_file(digest, release.contents[digest])
