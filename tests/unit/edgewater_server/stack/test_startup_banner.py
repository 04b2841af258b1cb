"""Tests for the startup banner of `edgewater up`."""

from pathlib import Path

import pytest

from edgewater_server.stack.stack import StackAddresses
from edgewater_server.stack.startup_banner import format_banner
from edgewater_server.stack_files.configuration import StackConfig

HERE = StackAddresses("mqtt://127.0.0.1:1884", 1884, "127.0.0.1:9092", "data/lake")
PLAIN = {
    "seconds": 1.25, "mqtt_host": "127.0.0.1", "http_urls": [], "with_agent": True, "taken": {}, "join": "",
    "console": "", "http_host": "127.0.0.1",
}  # fmt: skip


def _banner_lines(**others: object) -> set[str]:
    text = format_banner(Path("my data"), HERE, StackConfig(), **{**PLAIN, **others})  # type: ignore[arg-type]
    return {" ".join(line.split()) for line in text.splitlines()}


@pytest.mark.parametrize(
    ("others", "line"),
    [
        ({"join": "  join    edgewater agent join host:1#x"}, "join edgewater agent join host:1#x"),
        ({"cluster": "b, in a cluster with first"}, "host b, in a cluster with first"),
        ({"console": "console http://127.0.0.1:8000"}, "console http://127.0.0.1:8000"),
        ({"http_urls": ["http://127.0.0.1:8080/a"]}, "HTTP http://127.0.0.1:8080/a"),
        ({"with_agent": False}, "send edgewater agent run --device NAME --mqtt mqtt://127.0.0.1:1884"),
        ({"taken": {"mqtt": "1883 is taken"}}, "MQTT mqtt://127.0.0.1:1884 (1883 is taken)"),
        ({"mqtt_host": "192.0.2.1"}, "MQTT mqtt://127.0.0.1:1884 (other machines: mqtts://192.0.2.1:1884)"),
    ],
)
def test_banner_has_a_line_only_for_services_that_exist(others: dict[str, object], line: str) -> None:
    assert "status edgewater status --dir 'my data'" in _banner_lines()
    assert line not in _banner_lines()
    assert line in _banner_lines(**others)


def test_banner_starts_with_the_console_and_then_lists_what_is_loaded() -> None:
    loaded = {"functions": ["boiler", "a\x1b"], "jobs": [], "alarm rules": [f"r{number}" for number in range(12)]}
    options = {**PLAIN, "console": "console http://127.0.0.1:8000", "loaded": loaded}
    lines = [" ".join(line.split()) for line in format_banner(Path("d"), HERE, StackConfig(), **options).splitlines()]
    assert [line for line in lines if line][1:5] == [
        "console http://127.0.0.1:8000",
        "functions boiler, a\\x1b",
        "alarm rules r0, r1, r2, r3, r4, r5, r6, r7, r8, r9 and 2 more",
        "MQTT mqtt://127.0.0.1:1884",
    ]
    assert any(line.startswith("no function, job, mapping or alarm rule is loaded") for line in _banner_lines())


@pytest.mark.parametrize(
    ("mqtt_host", "http_host", "is_named"),
    [("0.0.0.0", "127.0.0.1", True), ("0.0.0.0", "0.0.0.0", False), ("127.0.0.1", "127.0.0.1", False)],
)
def test_banner_names_http_host_if_only_the_functions_are_closed(mqtt_host, http_host, is_named):
    lines = _banner_lines(mqtt_host=mqtt_host, http_host=http_host, http_urls=["http://127.0.0.1:8080"])
    assert any("http_host" in line for line in lines) == is_named
