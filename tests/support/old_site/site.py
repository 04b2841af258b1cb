"""The finished site, and the ways in which its owner uses it."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import lake
from tests.support.forked import run
from tests.support.old_site.truth import ZONE, Truth
from tests.support.processes import Product, edgewater
from tests.support.wait import until


def _convert_to_utc(value: Any) -> Any:
    return value.astimezone(UTC) if isinstance(value, datetime) else value


@dataclass(frozen=True)
class OldSite:
    """A project folder with its data. `dashboards` has their ids by name."""

    folder: Path
    truth: Truth
    dashboards: dict[str, str]

    @property
    def data(self) -> Path:
        return self.folder / "edgewater-data"

    def copy_to(self, folder: Path) -> OldSite:
        shutil.copytree(self.folder, folder)
        return replace(self, folder=folder)

    def run(self, *arguments: str | Path, status: int = 0) -> subprocess.CompletedProcess[str]:
        """Run `edgewater` in the project's folder, and check its exit status."""
        done = run(edgewater(*arguments), cwd=self.folder, env={**os.environ, "HOME": str(self.folder.parent)})
        assert done.returncode == status, f"status {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done

    def run_json(self, *arguments: str | Path) -> list[dict[str, Any]]:
        """Run a command with `--json`, and return the object on each line."""
        return [json.loads(line) for line in self.run(*arguments, "--json").stdout.splitlines()]

    @contextmanager
    def up(self, log_name: str = "up") -> Iterator[Product]:
        """Run `edgewater up` on free ports. Each start needs its own `log_name`."""
        with Product(self.folder, log_name, edgewater("up", "--mqtt-port", "0", "--http-port", "0")) as product:
            until(lambda: "Ctrl-C ends" in product.tail() or not product.alive, what="the last line of the start")
            assert product.alive, product.tail()
            yield product

    def read_port(self, service: str) -> int:
        return json.loads((self.data / "ports.json").read_text())[service]

    def query(self, sql: str, parameters: list[Any] | None = None) -> list[tuple[Any, ...]]:
        """Return the rows of a query in the site's zone. Times are in UTC, where repeated hours compare properly."""
        with lake.open(self.data) as opened:
            rows = opened.query(sql, parameters, timezone=ZONE.key).dicts()
        return [tuple(map(_convert_to_utc, row.values())) for row in rows]

    def read_sent(self, file: str) -> list[dict[str, Any]]:
        """Return the messages that a file receiver has got so far."""
        complete_lines = (self.folder / file).read_text("utf-8").split("\n")[:-1]
        return [json.loads(line) for line in complete_lines]
