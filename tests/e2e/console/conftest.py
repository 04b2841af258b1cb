"""The browser that the tests of a module share."""

import pytest

from tests.support.required import requires
from tests.support.services.browser import Browser


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    requires("chromium")
    # A new process for each page would double the CPU time of opening it.
    with Browser(tmp_path_factory.mktemp("browser"), "--process-per-site") as found:
        yield found
