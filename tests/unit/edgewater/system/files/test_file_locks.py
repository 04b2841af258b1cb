"""Test locking a folder against other processes."""

import os

from edgewater.system.files.file_locks import try_lock


def test_lock_is_refused_until_its_holder_closes_the_descriptor(tmp_path):
    holder = os.open(tmp_path, os.O_RDONLY)
    other = os.open(tmp_path, os.O_RDONLY)
    assert try_lock(holder)
    assert not try_lock(other)
    os.close(holder)
    assert try_lock(other)
    os.close(other)
