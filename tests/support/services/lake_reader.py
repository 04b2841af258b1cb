"""Query a lake from another network namespace, without starting a process for each query."""

import functools
import json
import os
import subprocess
import sys
from typing import Any

from tests.support.processes import ROOT, python_module
from tests.support.services.cluster_network import HubNetwork


class LakeReader:
    """A process on the hub that answers one query for each line of its input."""

    def __init__(self, network: HubNetwork) -> None:
        self._process = subprocess.Popen(
            [*network.hub.inside, *python_module(__name__)],
            env=os.environ | network.store.environment(),
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def query(self, location: str, table: str, sql: str) -> list[dict[str, Any]]:
        """Return the result, which is empty while the lake does not have `table`."""
        print(json.dumps([location, table, sql]), file=self._process.stdin, flush=True)
        answer = self._process.stdout.readline()
        assert answer, f"the reader has failed on {sql}; see the standard error"
        return json.loads(answer)

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


def _serve() -> None:
    import lake

    open_lake = functools.cache(lake.open)
    for line in sys.stdin:
        location, table, sql = json.loads(line)
        snapshot = open_lake(location).snapshot()
        rows = snapshot.query(sql).dicts() if table in snapshot.tables else []
        print(json.dumps(rows, default=str), flush=True)


if __name__ == "__main__":
    _serve()
