"""The browser that the tests of a module share."""

import pytest

from tests.support.required import requires
from tests.support.services.browser import Browser


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    requires("chromium")
    with Browser(tmp_path_factory.mktemp("browser")) as found:
        yield found
