"""Check a release's tag. An index never accepts a version twice, so a mistake cannot be corrected afterwards."""

import re

from .errors import ReleaseError


def check_tag(tag: str, version: str, changelog: str) -> None:
    """Raise ReleaseError unless the tag names the version, and the changelog begins with that version as released."""
    if tag != f"v{version}":
        raise ReleaseError(f"the tag is {tag}, but pyproject.toml has the version {version}; tag it as v{version}")

    heading = re.search(r"^## (?P<version>\S+).*", changelog, re.MULTILINE)
    if heading is None or heading["version"] != version:
        raise ReleaseError(f"CHANGELOG.md does not begin with {version}; add that section, and move the tag")
    if "unreleased" in heading[0].lower():
        raise ReleaseError(f"CHANGELOG.md calls {version} unreleased; put the date there, and move the tag")
