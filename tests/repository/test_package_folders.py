"""Check the code that finds the packages' folders. With a wrong folder it finds no files, and reports no error."""

from pathlib import Path

import pytest

from edgewater_server.fleet.ca import bundle_cache
from edgewater_server.operations.doctor import local_machine
from edgewater_server.operations.doctor.collect import collect_security_evidence
from tests.repository.sources import PACKAGES, ROOT


@pytest.mark.parametrize("file", ["edge_agent/functions/loader.py", "edgewater/errors.py"])
def test_digest_of_cached_bundles_changes_with_the_agents_source(file, monkeypatch):
    before = bundle_cache._hash_program()
    read_bytes = Path.read_bytes
    monkeypatch.setattr(Path, "read_bytes", lambda path: b"" if path.samefile(ROOT / file) else read_bytes(path))

    assert bundle_cache._hash_program() != before


def test_security_audit_checks_who_can_write_to_each_package(tmp_path, monkeypatch):
    monkeypatch.setattr(local_machine, "others_can_write", lambda path: True)

    evidence = collect_security_evidence(tmp_path, {}, {})

    assert {Path(path).resolve() for path in evidence.writable} == {ROOT, *(ROOT / package for package in PACKAGES)}
