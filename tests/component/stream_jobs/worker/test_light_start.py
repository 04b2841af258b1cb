"""A worker starts without the large libraries that it may never need."""

import subprocess
import sys

_PROGRAM = """
import asyncio, sys
import lake.derived.guard, lake.maintenance.scheduler
from stream_jobs.worker import faust_source, job_names, lake_writer, service, settings

async def create_source():
    faust_source.FaustSource(settings.WorkerSettings(), "job")

asyncio.run(create_source())
print(sorted({"aiohttp", "aiohttp.client", "deltalake", "duckdb"} & {*sys.modules}))
from aiohttp import ClientSession
print(ClientSession.__module__)
"""


def test_worker_starts_without_aiohttp_deltalake_and_duckdb_and_a_job_can_still_import_aiohttp() -> None:
    done = subprocess.run([sys.executable, "-c", _PROGRAM], capture_output=True, text=True, check=False)
    assert done.stdout.splitlines() == ["[]", "aiohttp.client"], done.stderr
