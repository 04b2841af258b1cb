"""Measure the memory and the processor time of a server's processes.

The functions import psutil themselves, because commands that need no extra, such as `mqtt run`, import this module.
"""


def memory_bytes(pid: int) -> int | None:
    """Return the resident memory of a process, or None if it is unavailable."""
    import psutil

    try:
        return int(psutil.Process(pid).memory_info().rss)
    except psutil.Error, OSError:  # psutil passes on errors such as too many open files.
        return None


def read_cpu_time_s(pid: int) -> float:
    """Return the processor time that a process has used, or 0 if it is unavailable."""
    import psutil

    try:
        times = psutil.Process(pid).cpu_times()
    except psutil.Error, OSError:
        return 0.0
    return float(times.user + times.system)
