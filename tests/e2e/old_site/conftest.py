"""The site with a year of history, which is built once for all tests of this folder."""

import pytest

from tests.support.old_site.builder import build_site
from tests.support.seeds import current_seed


@pytest.fixture(scope="session")
def site(tmp_path_factory):
    """The shared site. Tests must not change it."""
    return build_site(tmp_path_factory.mktemp("old-site") / "project", seed=current_seed())


@pytest.fixture
def own_site(site, tmp_path):
    """A copy of the site, for a test that writes."""
    return site.copy_to(tmp_path / "project")
