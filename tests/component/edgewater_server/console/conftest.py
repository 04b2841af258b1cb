"""Cheaper passwords for the console's tests, which all hash and verify them in this process."""

import pytest

from edgewater_server.console import users


@pytest.fixture(scope="module", autouse=True)
def _cheap_password_hashes():
    """Hash at a fifth of the real cost. A stored hash does not name its cost, so no other process can verify it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(users, "_SCRYPT_COST", 1)
        yield
