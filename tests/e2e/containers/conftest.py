"""Every test in this folder needs Podman, and only `make test-all` runs it."""

from collections.abc import Iterator

import pytest

from tests.support.required import requires
from tests.support.services.containers import Podman


@pytest.fixture
def podman() -> Iterator[Podman]:
    """A Podman without containers, networks or volumes."""
    requires("podman")
    with Podman() as installation:
        yield installation
