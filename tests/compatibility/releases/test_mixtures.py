"""Test that released and current processes work together under `kill -9`, storing each accepted row exactly once.

Two mixtures cover all four pairs of neighboring services. The third upgrades the services one by one, so that a group
has bridges or workers of different versions. Of the releases before the latest, only the agents are mixed in.

When a format's version is raised, an old process must stop on data from a new one and tell the user to upgrade. Add a
test here that starts the old process on such data.
"""

import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.faults.chain import FUNCTION, Chain
from tests.support.processes import Product
from tests.support.services.released import released_program, run_by, runs_release
from tests.support.services.released_wheels import LATEST_RELEASE, RELEASES
from tests.support.services.servers import Services, embedded_services
from tests.support.wait import until

pytestmark = pytest.mark.timeout(600)

DEVICES = ["dev-0", "dev-1"]
ROWS_BETWEEN = 200
"""Accepted between two kills, so that each finds work under way."""


@pytest.fixture
def old() -> Path:
    """Provide the code of the one release whose services may run beside today's."""
    return released_program(LATEST_RELEASE)


def _parts(chain: Chain) -> dict[str, Product]:
    agents = {f"agent-{device}": agent for device, agent in chain.agents.items()}
    return {**chain.products, **chain.others, **agents}


@contextmanager
def _mixed(
    directory: Path, old: Path, released: Sequence[str], others: Sequence[str] = (), function: Path = FUNCTION
) -> Iterator[Chain]:
    """Build a pipeline in which services whose names start with an entry of `released` run the release's code."""
    with embedded_services(directory) as services:
        # Most of the time goes into waiting for the group to give up a killed member.
        options = {"bridge": ("--session-timeout-s", "3")}
        chain = Chain(services, directory, DEVICES, others=others, options=options, function=function)
        for name, part in _parts(chain).items():
            run_by(part, old if name.startswith(tuple(released)) else None)
        try:
            chain.start()
            for other in chain.others.values():
                other.start().ready()
            for name, part in _parts(chain).items():
                assert runs_release(part, old) == name.startswith(tuple(released)), name
            yield chain
            _lands(chain, services)
        finally:
            chain.stop()


def _kill(chain: Chain, name: str, generator: random.Random) -> None:
    """Let the devices accept more rows, then kill a service while some are in flight, and restart it."""
    accepted = chain.accepted_rows() + generator.randrange(ROWS_BETWEEN)
    until(lambda: (chain.revive(), chain.accepted_rows() > accepted)[1], what=f"more than {accepted} rows accepted")
    part = _parts(chain)[name]
    part.kill()
    part.start()


def _kill_each_twice(chain: Chain) -> None:
    generator = random.Random(7)
    until(lambda: chain.accepted_rows() > 0, what="the first rows")
    kills = [*_parts(chain)] * 2
    generator.shuffle(kills)
    for name in kills:
        _kill(chain, name, generator)


def _lands(chain: Chain, services: Services) -> None:
    chain.drain()
    landed = chain.wait_for_lake()
    assert landed.equal, landed
    assert landed.accepted > ROWS_BETWEEN
    assert not (unstored := chain.list_missing_rows()), unstored


@pytest.mark.parametrize(
    "released", [("agent", "worker"), pytest.param(("bridge",), marks=pytest.mark.extended)], ids="-".join
)
def test_mixed_version_pipeline_stores_each_row_once(old: Path, released: tuple[str, ...], tmp_path: Path) -> None:
    """This covers old agents with a new bridge and an old worker, and the opposite."""
    with _mixed(tmp_path, old, released) as chain:
        _kill_each_twice(chain)


@pytest.mark.extended
@pytest.mark.parametrize("commit", [commit for commit in RELEASES if commit != LATEST_RELEASE])
def test_agents_of_an_earlier_release_deliver_each_row_once(commit: str, tmp_path: Path) -> None:
    function = tmp_path / FUNCTION.name
    # The first release has no other import, and all up to 0.9 have this one.
    function.write_text(FUNCTION.read_text().replace("from edgewater import every", "from edge_agent import every"))
    with _mixed(tmp_path, released_program(commit), ("agent",), function=function) as chain:
        _kill_each_twice(chain)


def test_rolling_upgrade_under_load_stores_each_row_once(old: Path, tmp_path: Path) -> None:
    generator = random.Random(8)
    with _mixed(tmp_path, old, ("",), others=("bridge-2", "worker-2")) as chain:
        until(lambda: chain.accepted_rows() > 0, what="the first rows")
        names = [*_parts(chain)]
        generator.shuffle(names)
        for name in names:
            run_by(_parts(chain)[name], None)
            _kill(chain, name, generator)
