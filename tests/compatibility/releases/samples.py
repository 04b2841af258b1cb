"""Unpack the samples of a release, and query their lakes."""

import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import lake
from tests.support.processes import Product, edgewater
from tests.support.services.released_wheels import LATEST_RELEASE, RELEASES_FOLDER
from tests.support.wait import until


def releases_with(file: str) -> list[Path]:
    """Return the folder of each release that has `file`."""
    return sorted(path.parent for path in RELEASES_FOLDER.glob(f"*/{file}"))


def list_stack_cases(file: str) -> list[Any]:
    """Return the releases with `file` as parameters of a test that starts services.

    CI runs only the latest. Other tests open the samples of every release in CI.
    """
    return [
        pytest.param(release, id=release.name, marks=() if release.name == LATEST_RELEASE else pytest.mark.extended)
        for release in releases_with(file)
    ]


def unpacked(release: Path, kind: str, target: Path) -> Path:
    """Unpack the sample `kind` of a release into `target`, and return its folder."""
    with tarfile.open(release / f"{kind}.tar.xz") as archive:
        safely = {"filter": "data"} if hasattr(tarfile, "data_filter") else {}  # not in Debian 12's Python
        archive.extractall(target, **safely)  # noqa: S202 - an archive of our own
    return target / kind


@contextmanager
def running_up(*words: str, **variables: str) -> Iterator[None]:
    """Run the `up` command `words` in the current folder. It is forked, which saves the imports of each service."""
    with Product(Path.cwd(), "up", edgewater(*words), environment=variables) as up:
        try:
            until(lambda: "Ctrl-C ends" in up.stderr_path.read_text("utf-8") or not up.alive, what="the stack to run")
            assert up.alive
            yield
        except (AssertionError, SystemExit) as error:
            error.add_note(up.tail())
            raise
        assert up.terminate() == 0, up.tail()


def rows_of(here: lake.Lake, sql: str) -> list[tuple[Any, ...]]:
    """Return the rows of a query as tuples."""
    return [tuple(row.values()) for row in here.query(sql).arrow().to_pylist()]


def wait_for_rows(here: lake.Lake, sql: str, expected: list[tuple[Any, ...]]) -> None:
    """Wait until a query returns exactly `expected`. A failure shows what it returned last."""
    try:
        until(lambda: rows_of(here, sql) == expected, what=sql)
    except AssertionError as error:
        raise AssertionError(f"{error}\nexpected {expected}\nreturned {rows_of(here, sql)}") from None
