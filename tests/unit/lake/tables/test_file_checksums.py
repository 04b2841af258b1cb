"""Tests for the checksum in the footer of a Parquet file."""

import random
import zlib

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from edgewater.errors import RetryError
from lake.stores.storage import DirectoryStorage
from lake.tables.file_checksums import DamagedFileError, verify_local_file
from lake.tables.parquet_writer import write_parts
from lake.tables.schema import COLUMNS_MAX


def write(folder, rows):
    file = write_parts(DirectoryStorage(folder), rows.schema, [rows, rows], "t", "staging", 0)
    path = folder / "tables/t" / file.path
    assert path.stat().st_size == file.size
    return path


def verify(path):
    return verify_local_file(DirectoryStorage(path.parents[2]), f"tables/t/{path.name}", str(path))


def test_footer_has_the_crc_of_the_file_with_zeros_in_its_place(tmp_path):
    path = write(tmp_path, pa.table({f"c{number}": [1.5] for number in range(COLUMNS_MAX)}))
    value = pq.read_metadata(path).metadata[b"edgewater.checksum"]
    blanked = path.read_bytes().replace(value, b"staging-0.parquet crc32=00000000")

    assert value == b"staging-0.parquet crc32=%08x" % zlib.crc32(blanked)
    assert verify(path)


def test_flip_or_cut_at_any_byte_is_noticed(tmp_path):
    path = write(tmp_path, pa.table({"value": [66.98, 70.1]}))
    intact = path.read_bytes()
    for offset, byte in enumerate(intact):
        flipped = intact[:offset] + bytes([byte ^ 1 << offset % 8]) + intact[offset + 1 :]
        for content in (flipped, intact[:offset]):
            path.write_bytes(content)
            with pytest.raises(DamagedFileError):
                verify(path)


def test_flip_in_a_large_file_is_noticed_here_and_by_other_readers(tmp_path, seed):
    path = write(tmp_path, pa.table({"picture": [random.Random(seed).randbytes(400_000)]}))
    content = bytearray(path.read_bytes())
    content[300_000] ^= 1
    path.write_bytes(content)

    with pytest.raises(DamagedFileError, match="has the wrong checksum; run `edgewater lake repair`"):
        verify(path)
    with pytest.raises(OSError, match="CRC"):
        pq.ParquetFile(path, page_checksum_verification=True).read()


def test_file_under_another_name_is_damaged(tmp_path):
    path = write(tmp_path, pa.table({"n": [1]}))
    with pytest.raises(DamagedFileError, match="has the checksum of another file"):
        verify(path.rename(path.with_name("other.parquet")))


def test_file_of_an_earlier_release_is_unverified(tmp_path):
    path = write(tmp_path, pa.table({"n": [1]}))
    pq.write_table(pa.table({"name": ["edgewater.checksum"]}), path)
    assert not verify(path)


def test_file_is_missing_only_if_its_lake_is_there(tmp_path):
    path = tmp_path / "tables/t/a.parquet"
    with pytest.raises(RetryError, match="is its disk mounted"):
        verify(path)

    (tmp_path / "lake.json").touch()
    with pytest.raises(DamagedFileError, match="is missing"):
        verify(path)
