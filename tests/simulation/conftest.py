"""Sum the statistics that simulation tests report, across all pytest processes."""

import json
import os
from collections.abc import Callable
from typing import Any

import pytest


@pytest.fixture
def together(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Callable[[Any], list[Any]]:
    """Leave something for the other tests of the same function that this run has; what all left, in their order, for
    the one that comes last, and nothing for those before.

    Two that end at the same time may both be last: the same figure twice is printed once."""
    node = request.node
    names = [
        item.nodeid for item in request.session.items if item.nodeid.partition("[")[0] == node.nodeid.partition("[")[0]
    ]
    root = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        root = root.parent  # of all workers of this run
    folder = root / f"together-{node.path.stem}-{node.originalname}"

    def leave(part: Any) -> list[Any]:
        folder.mkdir(exist_ok=True)
        own = folder / str(names.index(node.nodeid))
        own.with_suffix(".new").write_text(json.dumps(part), encoding="utf-8")
        own.with_suffix(".new").rename(own)
        paths = [folder / str(index) for index in range(len(names))]
        return (
            [json.loads(path.read_text(encoding="utf-8")) for path in paths] if all(map(os.path.exists, paths)) else []
        )

    return leave
