"""Fuzz targets for text input: settings, mappings, replayed files, status files, MQTT URLs and terminal output.

Targets that need a file overwrite the same one in a folder of their own.
"""

import json
import tempfile
from pathlib import Path
from typing import Any

from edge_agent.file_import.batches import to_storable_text
from edge_agent.file_import.replay.replay_file import ReplayFile
from edgewater.cli.settings import import_settings_class
from edgewater.errors import RejectError, StopError, quote_value
from edgewater.file_formats import FileOptions
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints, parse_mqtt_url
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import SECTIONS
from edgewater.text.escaping import escape_lines, escape_text
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_text import StatusRenderer
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from tests.support.data.statuses import parse_statuses

from .engine import Target
from .known import assert_safe_for_terminal

_FOLDER = tempfile.TemporaryDirectory(prefix="edgewater-fuzz-")
_DECLARED = {section: import_settings_class(section) for section in SECTIONS}


def _file(name: str, data: bytes) -> Path:
    path = Path(_FOLDER.name) / name
    path.write_bytes(data)
    return path


def settings(data: bytes) -> object:
    """Load a settings file as every service does. Its error messages must be safe to print."""
    path = _file("edgewater.toml", data)
    for section, declared in _DECLARED.items():
        try:
            load_settings(declared, section, file=path, environment={})
        except StopError as error:
            assert_safe_for_terminal(escape_lines(str(error)))
            raise
    return "settings"


def variable(data: bytes) -> object:
    """Load settings from an environment variable `SECTION__NAME=value`."""
    name, _, value = data.decode("utf-8", "surrogateescape").partition("=")
    for section, declared in _DECLARED.items():
        load_settings(declared, section, environment={f"EDGEWATER_{name}": value})
    return "variable"


def mappings(data: bytes) -> object:
    """Parse the mappings of a settings file."""
    parsed_mappings = parse_mappings(Path("m.toml"), data.decode("utf-8", "replace"))
    return min(len(parsed_mappings), 3)


def _assert_secret_hidden(message: str, secret: str) -> None:
    assert secret not in message, "a password in a message"


def url(data: bytes) -> object:
    """Parse MQTT URLs. No error message may contain the password."""
    text = data.decode("utf-8", "replace")
    try:
        return [parse_mqtt_url(endpoint.url).tls for endpoint in parse_mqtt_endpoints(text, "mqtt")][:3]
    except (StopError, RejectError) as error:
        user, at, _ = text.partition("@")
        secret = user.rpartition(":")[2]
        if at and "://" in user and len(secret) > 8 and secret.isalnum() and text.count(secret) == 1:
            _assert_secret_hidden(str(error), secret)
        raise


def replayed_file(data: bytes) -> object:
    """Read a replayed file. Each row is read or rejected with a reason, and the digests must match."""
    file = ReplayFile(str(_file("replayed", data)))
    plan = file.plan(FileOptions(time=("time",)))
    parts = list(file.read_blocks(2))
    for part in parts:
        position, digest = file.position_after(part.line)
        assert file.digests([position]) == {position: digest}
        assert all(to_storable_text(bad.text) is not None and bad.reason for bad in part.bad)
    rows, bad = sum(len(part.rows) for part in parts), sum(len(part.bad) for part in parts)
    return plan.table.format, min(len(plan.columns), 3), min(rows, 3), min(bad, 3)


def status(data: bytes) -> object:
    """Display arbitrary status files. The output must contain no control sequences."""
    try:
        content = json.loads(data)
    except ValueError, RecursionError:
        return "no JSON"
    entries = content.items() if isinstance(content, dict) else ()
    files: dict[str, Any] = {name: fields for name, fields in entries if isinstance(fields, dict)}
    alive = dict.fromkeys(files, True)
    document = build_status_report(
        StackObservation("data", 1e9, parse_statuses(files), alive, dict.fromkeys(files), {}), None
    )
    assert_safe_for_terminal(StatusRenderer(document, width=100).render())
    return document["ok"], len(document["problems"]) > 0, len(document["processes"]) > 0


def text(data: bytes) -> object:
    """Escape arbitrary text. The result must be one safe line, and printable text must be unchanged."""
    original = data.decode("utf-8", "surrogateescape")
    line = escape_text(original)
    assert_safe_for_terminal(line)
    assert "\n" not in line
    assert not original.isprintable() or line == original
    assert escape_text(line) == line
    assert_safe_for_terminal(quote_value(original))
    return line == original


_TOML = (
    b"[agent]\n", b"[log]\n", b"[[mappings]]\n", b"port = ", b'name = "a"\n', b'topic = "#"\n', b"device = ", b'"',
    b"{ a = 1 }", b"spool_bytes_max = ", b'"1GiB"', b"9" * 400, b"1e400", b"nan", b"\n", b"=", b"'''", b"\xff", b"\0",
    b"device = '{1}'\n", b"{field:a.b}", b"x.", b"\xe2\x80\xae", b"2026-01-01",
)  # fmt: skip
_TOML += (b"1e999", b"0x" + b"f" * 4000, b"stall_s = ", b"http_port = ", b"[worker]\n")
_VARIABLE = (b"AGENT__DEVICE=", b"AGENT__STALL_S=", b"LOG__PORT=", b"1e999", b"__", b"=", b"1GiB", b"d", b"\xff")
_ROWS = (b"\n", b",", b'"', b'""', b"\r\n", b"\0", b"\xff", b"1e999", b"time,value\n", b'{"time":1}', b"[", b"{", b";")
_STATUS = (
    b'{"bridge":{"pid":1,"durable_rows":', b'"alarms":["\\u001b[2J"]', b'"devices":[{"device":"\\u202e"}]', b"NaN",
    b"null", b"[", b"{", b"}", b"]", b'"', b",", b'"partitions":{"1":{"lag":2}}', b"-1", b'"problem":"\\n"', b"9" * 400,
)  # fmt: skip
_URL = (
    b"mqtt://",
    b"mqtts://",
    b"user:",
    b"password1x",
    b"@",
    b":1883",
    b";weight=2",
    b",",
    b"[::1]",
    b"/",
    b"%",
    b"#",
)

TARGETS = (
    Target("settings-file", settings, (StopError,), _TOML),
    Target("settings-variable", variable, (StopError,), _VARIABLE),
    Target("mappings", mappings, (StopError, RejectError), _TOML),
    Target("mqtt-urls", url, (StopError, RejectError), _URL),
    Target("replayed-file", replayed_file, (StopError,), _ROWS),
    Target("status-files", status, (), _STATUS),
    Target(
        "terminal-text", text, (), (b"\x1b[2J", b"\xc2\x9b", b"\xe2\x80\xae", b"\n", b"\r", b"\x07", b"\\x1b", b"\xff")
    ),
)
