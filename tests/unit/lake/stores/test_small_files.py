"""The cache of an object store's small data files."""

from collections import OrderedDict

import pytest
from pyarrow.fs import LocalFileSystem

from lake.stores import small_files


@pytest.fixture
def read(tmp_path, monkeypatch):
    """Return a function that reads the named files of a cached lake in `tmp_path`."""
    monkeypatch.setattr(small_files, "_lakes", set())
    monkeypatch.setattr(small_files, "_cache", OrderedDict())
    small_files.cache_small_files(f"s3://{tmp_path}")

    def read_files(*names):
        found = small_files.read_small_files([f"s3://{tmp_path}/{name}" for name in names], LocalFileSystem())
        return {location.rpartition("/")[2]: content.to_pybytes() for location, content in found.items()}

    return read_files


def test_small_file_is_read_once_and_a_large_one_is_left_to_the_query(read, tmp_path):
    (tmp_path / "small").write_bytes(b"rows")
    (tmp_path / "large").write_bytes(bytes(small_files.FILE_BYTES_MAX + 1))
    assert read("small", "large") == {"small": b"rows"}
    (tmp_path / "small").unlink()
    (tmp_path / "large").unlink()
    assert read("small", "large") == {"small": b"rows"}


def test_full_cache_drops_the_file_that_was_not_used_for_longest(read, tmp_path, monkeypatch):
    monkeypatch.setattr(small_files, "CACHE_BYTES_MAX", 25_000)
    for name in "abac":
        (tmp_path / name).write_bytes(bytes(10_000))
        read(name)
    for name in "abc":
        (tmp_path / name).unlink()
    assert [name for name in "abc" if read(name)] == ["a", "c"]
