"""The documents of the console's pages, and their files."""

import posixpath
import re

import pytest
from starlette.testclient import TestClient

from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.pages import PAGES, STATIC

PAGE_BYTES_MAX = 300_000


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    return TestClient(ConsoleApp(StatusPoller(tmp_path_factory.mktemp("stack"))).app, base_url="http://127.0.0.1")


def list_files(client, name):
    return re.findall(r'(?:src|href)="(\./assets/[^"]+)"', client.get(f"/{name}.html").text)


@pytest.mark.parametrize("name", PAGES)
def test_page_names_all_its_modules_which_are_cached_and_stay_within_the_budget(client, name):
    files = {posixpath.normpath(path): client.get(path).raise_for_status() for path in list_files(client, name)}
    for path, response in files.items():
        assert response.headers["cache-control"] == "max-age=31536000, immutable"
        for target in re.findall(r'^(?:import|} from)[^"\n]*"([^"]+)"', response.text, re.MULTILINE):
            assert posixpath.normpath(posixpath.join(posixpath.dirname(path), target)) in files
    assert sum(len(response.content) for response in files.values()) < PAGE_BYTES_MAX


def test_every_script_and_style_belongs_to_a_page(client):
    used = {path.split("/", 3)[3] for name in PAGES for path in list_files(client, name)}
    # Add the modules and styles that are loaded on demand.
    unread = list(used)
    while unread:
        path = unread.pop()
        text = (STATIC / path).read_text("utf-8")
        targets = re.findall(r'(?:[( ]import\(|new URL\(| from )"(\.[^"]+\.(?:js|css))"', text)
        imported = {posixpath.normpath(posixpath.join(posixpath.dirname(path), target)) for target in targets}
        unread += imported - used
        used |= imported

    assert {str(path.relative_to(STATIC)) for path in STATIC.rglob("*") if path.suffix in (".js", ".css")} <= used


def test_file_of_another_release_is_not_served(client):
    assert client.get("/assets/000000000000/start.js").status_code == 404
