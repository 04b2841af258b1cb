"""Find the process that listens on a local TCP port."""

import contextlib

_EDGEWATER_MODULE = "edgewater.cli.main"


def describe_port_owner(port: int) -> str:
    """Return a text such as "mosquitto, process 712", or "" if the port is free or another user's process has it."""
    import psutil  # Commands that need no extra, such as `mqtt run`, import this module.

    with contextlib.suppress(psutil.Error, OSError):
        for connection in psutil.net_connections("tcp"):
            if connection.status == psutil.CONN_LISTEN and connection.laddr.port == port and connection.pid:
                process = psutil.Process(connection.pid)
                return f"{_name_program(process.name(), process.cmdline())}, process {process.pid}"
    return ""


def _name_program(name: str, words: list[str]) -> str:
    """Return the program's name or, for an Edgewater process, its command, such as `edgewater mqtt`."""
    if _EDGEWATER_MODULE in words[:-1]:
        return f"edgewater {words[words.index(_EDGEWATER_MODULE) + 1]}"
    return name
