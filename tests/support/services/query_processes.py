"""Find query processes, and start them with a layer of their confinement removed. The product has no such switch."""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from unittest.mock import patch

import psutil

from lake.query.confined import pool
from lake.query.engine import QueryLimits, stream_query

# A system call that does not exist fails as Landlock's do on an old kernel.
NO_LANDLOCK = "landlock._CREATE_RULESET = 9999"
NO_MAPPING_LIMIT = "memory_limit.limit_mappings = lambda: None"
NO_MEMORY_WATCH = "memory_limit.exit_if_too_large = lambda: None"
NO_SQL_CHECKS = "from lake.query.syntax import hidden_writes; hidden_writes._WORDS_TO_CHECK = ()"


@contextmanager
def altered_processes(*statements: str) -> Iterator[None]:
    """Use only new query processes, which run these Python statements first."""
    imports = "from lake.query.confined import __main__, landlock, memory_limit"
    program = "\n".join([imports, *statements, "__main__.main()"])

    pool.query_processes.close()
    try:
        with patch.object(pool, "_COMMAND", (sys.executable, "-c", program)):
            yield
    finally:
        pool.query_processes.close()


def start_query_processes(count: int) -> None:
    with ExitStack() as queries:
        for _ in range(count):
            list(queries.enter_context(stream_query([], "SELECT 1", None, QueryLimits(is_confined=True))))


def list_query_processes(parent_pid: int | None = None) -> list[psutil.Process]:
    processes = []
    for child in psutil.Process(parent_pid).children():
        with suppress(psutil.NoSuchProcess):
            if "lake.query.confined" in " ".join(child.cmdline()):
                processes.append(child)
    return processes
