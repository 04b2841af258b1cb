"""Copy the bucket `edgewater` from MinIO to SeaweedFS, verify the copy, and mark it as the current lake.

    python copy_lake.py MINIO_URL SEAWEEDFS_URL SEAWEEDFS_FOLDER

MinIO's data is only read. An interrupted copy can be repeated.
"""

import hashlib
import os
import sys
import tempfile
import time
from pathlib import Path

from obstore.exceptions import BaseError
from obstore.store import S3Store

START_TIMEOUT_S = 120


def connect(url: str) -> S3Store:
    """Return the bucket at `url` once its server answers."""
    # The timeout covers the download of a whole object.
    store = S3Store("edgewater", endpoint=url, client_options={"allow_http": True, "timeout": "1h"})
    deadline_s = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            store.list_with_delimiter()
        except (BaseError, OSError) as error:
            if time.monotonic() > deadline_s:
                sys.exit(f"Cannot list the bucket at {url}: {error}")
            time.sleep(1)
        else:
            return store


def list_sizes(store: S3Store) -> dict[str, int]:
    """Return the size of each object."""
    return {entry["path"]: entry["size"] for page in store.list() for entry in page}


def compute_digest(store: S3Store, path: str) -> bytes:
    """Return the SHA-256 of an object."""
    digest = hashlib.sha256()
    for chunk in store.get(path):
        digest.update(chunk)
    return digest.digest()


def copy_lake(source_url: str, target_url: str, target_folder: str) -> None:
    """Make the target bucket equal to the source, or exit with the reason."""
    marker = Path(target_folder, "in-use")
    if marker.exists():
        sys.exit("SeaweedFS already has the current lake, so nothing was copied.")
    source = connect(source_url)
    target = connect(target_url)
    sizes = list_sizes(source)
    if "lake/lake.json" not in sizes:
        sys.exit("MinIO has no lake. Use the project name with which the stack ran.")
    for leftover in list_sizes(target).keys() - sizes.keys():
        target.delete(leftover)
    for path in sizes:
        with tempfile.TemporaryFile() as file:
            file.writelines(source.get(path))
            file.seek(0)
            target.put(path, file)
        if compute_digest(target, path) != compute_digest(source, path):
            sys.exit(f"The copy of {path} differs from the original. Stop all services, and copy again.")
    if list_sizes(source) != list_sizes(target):
        sys.exit("The lake changed during the copy. Stop all services, and copy again.")
    os.sync()
    marker.touch()
    os.sync()
    print(f"Copied and verified {len(sizes):,} objects with {sum(sizes.values()):,} bytes.")


if __name__ == "__main__":
    copy_lake(*sys.argv[1:])
