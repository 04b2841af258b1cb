"""Test the measurement of a process's memory and processor time."""

import errno
import os
import time

import psutil
import pytest

from stream_jobs.process_usage import memory_bytes, read_cpu_time_s

UNUSED_PID = 2**22 + 1


def test_memory_counts_the_pages_that_were_written():
    before = memory_bytes(os.getpid())
    block = b"x" * 64_000_000
    assert memory_bytes(os.getpid()) - before == pytest.approx(len(block), rel=0.5)


def test_cpu_time_agrees_with_the_process_clock():
    assert time.process_time() - 0.05 <= read_cpu_time_s(os.getpid()) <= time.process_time() + 0.05


def test_process_that_is_gone_has_no_usage():
    assert (memory_bytes(UNUSED_PID), read_cpu_time_s(UNUSED_PID)) == (None, 0)


def test_usage_is_unavailable_while_no_file_can_be_opened(monkeypatch):
    """The watchdog of steps must outlast a step that uses up the file descriptors."""

    def refuse(_pid):
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(psutil, "Process", refuse)
        assert (memory_bytes(os.getpid()), read_cpu_time_s(os.getpid())) == (None, 0)
