"""Test the id that tells one machine's loopback addresses from another's."""

import subprocess
import sys

from stream_jobs.ingest.mappings.standby.source_ids import read_network_id
from tests.support.required import requires


def test_network_id_differs_between_namespaces_with_one_host_name() -> None:
    requires("two-machines")
    command = [sys.executable, "-c", f"import {read_network_id.__module__} as ids; print(ids.read_network_id())"]
    assert subprocess.check_output(command, text=True).strip() == read_network_id()
    assert subprocess.check_output(["unshare", "--net", *command], text=True).strip() != read_network_id()
