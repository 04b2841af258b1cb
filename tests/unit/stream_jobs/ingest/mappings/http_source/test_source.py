"""Test retries, turns and query strings of HTTP mappings. The test plays the main loop, the clients and the log."""

import asyncio
import json
import sys
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.protocol.dead_letter_records import decode_dead_letter
from edgewater.protocol.wire import decode_columns
from edgewater.system.clock import ManualClock
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.http_source import last_writes, retries, source
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.source import SourceContext
from stream_jobs.ingest.mappings.writing.mapped_batch import MappedBatch
from stream_jobs.jobs.arrow_columns import build_arrow_table, build_batch
from tests.support.wait import DEADLINE_S

MAPPINGS = {
    "influx": 'format = "influx"\ndevice = "{field:tags.host}"',
    "other": 'format = "influx"\ndevice = "other-{field:tags.host}"',
    "hook": 'device = "{0}"',
    "named": 'device = "{field:id}"\nignore = ["id", "source"]',
    "plugs": 'device = "{0}"\nends_offline = ["power"]',
    "lorawan": 'preset = "things-network"\nignore = ["source"]',
}
UPLINK = b'{"end_device_ids": {"device_id": "well"}, "uplink_message": {"decoded_payload": {"level": 2}}}'


def get_token(mapping):
    return f"0123456789abcdef-{mapping}"


def make_lines(numbers):
    return "".join(f"m,host=a v={number} {1_767_319_445 + number}\n" for number in numbers).encode()


def expect_rows(numbers):
    return Counter(("a", "m.v", number) for number in numbers)


class Harness:
    """A mapping service whose log stores entries only when `store()` is called."""

    def __init__(self, directory: Path, mappings=MAPPINGS, **settings) -> None:
        self.directory = directory
        text = ""
        for name, keys in mappings.items():
            (directory / name).write_text(get_token(name))
            text += f'[[mappings]]\nname = "{name}"\nhttp_token = "file:{directory / name}"\n{keys}\n'
        self.text = text
        self.clock = ManualClock()
        settings = MappingSettings(http_port=0, **settings)
        self.service = MappingService(settings, parse_mappings(Path("m.toml"), text), self.clock)
        self.http = self.service._sources.get_source("influx")
        self.http.server.call_soon = lambda function, *arguments: function(*arguments)
        self.log_writer = self.service._log_writer
        self.log_writer.state = "connected"
        self.loop = asyncio.new_event_loop()
        self.rows = Counter()
        self.letters = []
        self._disconnects = {}

    def close(self):
        for request in [*self._disconnects]:
            self.disconnect(request)
        self.loop.close()
        self.http.server.stop()
        self.log_writer.close()

    def _run_ready_callbacks(self):
        for _ in range(10):
            self.loop.run_until_complete(asyncio.sleep(0))

    def send(self, mapping, body, target="/write", *, method="POST", agent="curl", token=""):
        """Start a request, and return its task."""
        path, _, query = target.partition("?")
        headers = [(b"authorization", f"Token {token or get_token(mapping)}".encode()), (b"user-agent", agent.encode())]
        scope = {"method": method, "path": path, "query_string": query.encode(), "headers": headers}
        events = asyncio.Queue()
        events.put_nowait({"type": "http.request", "body": body, "more_body": False})
        lost = self.loop.create_future()
        request = self.loop.create_task(self.http.server._app.respond(scope, events.get, lost, is_overloaded=False))
        self._disconnects[request] = lost
        self._run_ready_callbacks()
        return request

    def disconnect(self, request):
        self._disconnects.pop(request).set_result(None)
        self.loop.run_until_complete(asyncio.wait_for(request, DEADLINE_S))

    def serve_turns(self):
        self.service._serve_turns({})
        self.service._flush()
        self.http.acknowledge()
        self._run_ready_callbacks()

    def store(self, numbers=None):
        """Make the log's pending entries durable, or those with these numbers."""
        queue = self.log_writer.queue
        for number in numbers or [*queue.entries]:
            entry = queue[number]
            queue.start_attempt(number)
            queue.remove(number)
            self.service._on_durable(entry)
            if isinstance(entry, MappedBatch):
                header, body = try_decode_header(entry.encode_message())
                batch = build_batch(header, decode_columns(header, body), 1)
                table = build_arrow_table([batch], {column.name: column.type for column in batch.columns})
                self.rows.update((row["device"], row["name"], row["value"]) for row in table.to_pylist())
            else:
                self.letters.append(decode_dead_letter(entry.value).payload)
        self.http.acknowledge()
        self._run_ready_callbacks()

    def call(self, *arguments, **options):
        """Return the response to a request while the log works."""
        request = self.send(*arguments, **options)
        self.serve_turns()
        self.store()
        return request.result()

    def get_entry(self, mapping):
        return next(entry for entry in self.service._sources.describe().mappings if entry["mapping"] == mapping)

    def time_out(self, *arguments):
        """Send a request whose client gives up before the log has its rows."""
        request = self.send(*arguments)
        self.serve_turns()
        self.disconnect(request)


@pytest.fixture
def harness(tmp_path):
    with closing(Harness(tmp_path)) as harness:
        yield harness


def test_retries_with_added_lines_store_each_line_once(harness):
    harness.time_out("influx", make_lines(range(3)))
    harness.store()
    harness.time_out("influx", make_lines(range(5)))
    assert harness.call("influx", make_lines(reversed(range(8)))).status == 204
    assert harness.rows == expect_rows(range(8))

    assert harness.call("influx", make_lines([0, 7])).status == 204
    assert harness.rows == expect_rows(range(8))


@pytest.mark.parametrize("count", [3, 5])
def test_retry_succeeds_only_once_the_lines_that_it_skipped_are_durable(harness, count):
    harness.time_out("influx", make_lines(range(3)))
    retry = harness.send("influx", make_lines(range(count)))
    harness.serve_turns()
    if count > 3:
        harness.store([2])
    assert not retry.done()

    harness.store()
    assert (retry.result().status, harness.rows) == (204, expect_rows(range(count)))


def test_line_is_no_retry_in_another_mapping_path_or_precision_or_without_a_timestamp(harness):
    line = make_lines([1])
    harness.time_out("influx", line + b"m,host=a v=9")
    harness.call("other", line)
    harness.call("influx", line, "/elsewhere")
    harness.call("influx", line, "/write?precision=s")
    harness.call("influx", b"m,host=a v=9")
    assert harness.rows == expect_rows([1, 1, 1, 9, 9]) + Counter([("other-a", "m.v", 1)])


@pytest.mark.parametrize(("mapping", "body"), [("influx", b"m,host=a v=1"), ("hook", b'{"m.v": 1}')])
def test_identical_request_without_a_time_is_a_retry_until_one_has_succeeded(harness, mapping, body):
    harness.time_out(mapping, body, "/a")
    harness.time_out(mapping, body, "/a")
    assert harness.call(mapping, body, "/a").status == 204
    assert harness.rows == expect_rows([1])

    harness.call(mapping, body, "/a")
    assert harness.rows == expect_rows([1, 1])


@pytest.mark.parametrize(("agent", "status"), [("curl", 400), ("Telegraf/1.37.2 Go/1.25", 204)])
def test_bad_line_in_a_retry_is_kept_once_and_does_not_hold_up_telegraf(harness, agent, status):
    bad_line = b"m v=1 1767319445"
    responses = [harness.call("influx", bad_line + b"\n" + make_lines(range(count)), agent=agent) for count in (2, 4)]
    assert [response.status for response in responses] == [400, status]
    assert (harness.rows, harness.letters) == (expect_rows(range(4)), [bad_line])


def test_retry_after_a_rename_of_its_mapping_is_stored_once(harness):
    harness.time_out("influx", make_lines(range(3)))
    renamed = harness.text.replace('name = "influx"', 'name = "telegraf"')
    harness.service._sources.set_mappings(parse_mappings(Path("m.toml"), renamed))

    assert harness.call("influx", make_lines(range(3))).status == 204
    assert harness.rows == expect_rows(range(3))


def test_request_that_gets_400_after_decoding_counts_as_refused_and_not_as_accepted(harness):
    responses = [harness.call("named", b'{"flow": %d}' % number, "/pump") for number in range(3)]

    entry = harness.get_entry("named")
    assert [response.status for response in responses] == [400] * 3
    assert (entry["messages"], entry["last_message_at"], entry["refused"]) == (0, None, 3)
    assert entry["last_refusal"].endswith(json.loads(responses[-1].body)["error"])


def test_partial_write_counts_once_and_says_that_its_other_lines_are_stored(harness):
    body = make_lines([1]) + b"bad\n" + make_lines([2]) + b"worse\n"
    assert [harness.call("influx", body, agent="Telegraf").status for _ in range(2)] == [400, 204]

    entry = harness.get_entry("influx")
    assert (entry["messages"], entry["refused"], harness.rows) == (1, 1, expect_rows([1, 2]))
    assert "partial write (2 rejected, any other lines stored): line 2" in entry["last_refusal"]


def test_counts_follow_a_rename_and_stay_with_an_unchanged_mapping(harness):
    for mapping in ("influx", "other"):
        assert [harness.call(mapping, body).status for body in (make_lines([1]), b"bad")] == [204, 400]
    pending = harness.send("influx", make_lines([2]))

    renamed = harness.text.replace('name = "influx"', 'name = "telegraf"')
    harness.service._sources.set_mappings(parse_mappings(Path("m.toml"), renamed))
    harness.serve_turns()
    harness.store()

    entries = [harness.get_entry(mapping) for mapping in ("telegraf", "other")]
    assert pending.result().status == 204
    assert [(entry["messages"], entry["refused"]) for entry in entries] == [(2, 1), (1, 1)]


def test_shutdown_decodes_the_admitted_requests_and_refuses_new_ones(harness, monkeypatch):
    monkeypatch.setattr(source, "TURN_BYTES", 100)
    monkeypatch.setattr(harness.log_writer, "send", harness.store)
    admitted = harness.send("influx", make_lines(range(100)))

    harness.service._shut_down()

    assert (admitted.result().status, harness.rows) == (204, expect_rows(range(100)))
    assert harness.send("influx", make_lines([100])).result().status == 503


def test_port_closes_after_the_last_mapping_is_removed_and_its_requests_are_durable(harness, monkeypatch):
    monkeypatch.setattr(harness.http.server, "start", lambda: None)
    sources = harness.service._sources
    request = harness.send("influx", make_lines([1]))
    sources.set_mappings([])
    for _ in range(3):
        sources.tick(harness.clock.monotonic_s())
    assert sources.describe().http is not None

    harness.serve_turns()
    harness.store()
    sources.tick(harness.clock.monotonic_s())

    assert (request.result().status, harness.rows) == (204, expect_rows([1]))
    assert (sources.describe().http, sources.is_draining, sources.turns) == (None, False, [])


def test_attempts_are_forgotten_beyond_the_limits_of_lines_and_time(harness, monkeypatch):
    monkeypatch.setattr(retries, "LINES_MAX", 8)
    monkeypatch.setattr(last_writes, "LINES_MAX", 8)
    for numbers in ([0, 1, 2], [3, 4, 5], [6, 7, 8]):
        harness.time_out("influx", make_lines(numbers))
    harness.call("influx", make_lines([0, 3]))
    assert harness.rows == expect_rows([*range(9), 0])

    harness.clock.advance(retries.REMEMBERED_S)
    harness.http._reload_tokens(harness.clock.monotonic_s())
    assert not harness.http._retries["influx"]._attempts


def test_identical_retry_is_recognized_even_with_more_lines_than_are_remembered(harness, monkeypatch):
    monkeypatch.setattr(retries, "LINES_MAX", 4)
    harness.time_out("influx", make_lines(range(10)))
    harness.call("influx", make_lines(range(10)))
    assert harness.rows == expect_rows(range(10))


def test_small_write_does_not_wait_for_the_large_request_of_another_mapping(harness, monkeypatch):
    monkeypatch.setattr(source, "TURN_BYTES", 100)
    large = harness.send("influx", make_lines(range(100)))
    assert harness.call("other", make_lines([1])).status == 204
    assert not large.done()


def test_turn_ends_early_if_its_lines_take_long(harness, monkeypatch):
    monkeypatch.setattr(source, "TURN_BYTES", 400)
    monkeypatch.setattr(harness.http.queue, "note_progress", lambda: harness.clock.advance(2 * source.TURN_S))
    harness.send("influx", make_lines(range(100)))
    harness.serve_turns()
    harness.store()
    assert harness.rows == expect_rows(range(5))


def test_mapping_that_found_no_capacity_is_served_first_the_next_time(harness, monkeypatch):
    monkeypatch.setattr(source, "TURN_BYTES", 100)
    monkeypatch.setattr(SourceContext, "has_capacity", lambda context: not context.collector.bytes)
    harness.send("influx", make_lines(range(100)))
    small = harness.send("other", make_lines([1]))
    for _ in range(2):
        harness.serve_turns()
        harness.store()
    assert small.result().status == 204


@pytest.mark.parametrize(
    ("method", "query", "body", "values"),
    [
        ("POST", "t=21.5&door=half+%C3%B6pen", b"", {"t": 21.5, "door": "half öpen"}),
        ("GET", "t=21.5&p=1013.2", b"", {"t": 21.5, "p": 1013.2}),
        ("GET", "t=1&t=2&pressed", b"", {"t.0": 1, "t.1": 2, "query": "pressed"}),
        ("POST", "t=1", b' {"h": 2}\n', {"t": 1, "h": 2}),
        ("POST", "t=1", b"{}", {"t": 1}),
        ("POST", "t=1", b"7", {"t": 1, "a": 7}),
        ("POST", f"t=1&token=old&p=old&API_KEY=x&a=Bearer+{get_token('hook')}&{get_token('hook')}", b"", {"t": 1}),
    ],
)
def test_values_in_the_query_string_are_stored_but_credentials_are_not(harness, method, query, body, values):
    assert harness.call("hook", body, f"/a?{query}", method=method).status == 204
    assert (harness.rows, harness.letters) == (Counter(("a", *value) for value in values.items()), [])


def test_query_string_can_name_the_device_and_never_replaces_a_field_of_the_body(harness):
    harness.call("named", b'{"t": 1}', "/x?id=pump")
    harness.call("hook", b'{"t": 2}', "/fan?t=3")
    assert harness.rows == Counter([("pump", "t", 1), ("fan", "t", 2), ("fan", "t", 3)])


def test_query_string_that_cannot_be_stored_is_a_dead_letter(harness):
    assert harness.call("named", b"", f"/x?t=1&token={get_token('named')}").status == 400
    assert harness.call("lorawan", UPLINK, "/up?t=2&source=ttn").status == 204
    assert harness.call("influx", b"", "/x?t=3&db=plant").status == 400
    assert harness.call("named", b'[{"id": "well", "t": 4}]', "/x?source=cloud").status == 204
    assert [json.loads(letter) for letter in harness.letters] == [{"t": "1"}, {"t": "2"}, {"t": "3"}]
    assert harness.rows == Counter([("well", "level", 2), ("well", "t", 4)])


def test_sender_that_never_retries_is_admitted_while_the_log_is_down(harness):
    harness.log_writer.state = "disconnected"
    for request in (harness.send("lorawan", UPLINK, "/up"), harness.send("influx", make_lines([1]))):
        assert harness.loop.run_until_complete(request).status == 503

    harness.serve_turns()
    harness.store()
    assert harness.rows == Counter([("well", "level", 2)])


def test_token_file_is_reloaded_and_an_invalid_one_closes_only_its_mapping(harness):
    old_token = get_token("hook")
    new_token = get_token("renewed")
    token_file = harness.directory / "hook"

    def reload_and_call():
        harness.clock.advance(source.TOKEN_RELOAD_INTERVAL_S)
        harness.http._reload_tokens(harness.clock.monotonic_s())
        assert harness.call("other", make_lines([1])).status == 204
        return [harness.call("hook", b"1", "/a", token=token).status for token in (old_token, new_token, " ")]

    token_file.write_text(f"{old_token}\n{new_token}\n")
    assert reload_and_call() == [204, 204, 401]
    token_file.write_text(new_token)
    assert reload_and_call() == [401, 204, 401]

    for text, problem in (("\n", "at least 16"), (get_token("other"), "the same token"), (None, "cannot be read")):
        token_file.unlink()
        if text is not None:
            token_file.write_text(text)
        assert reload_and_call() == [401, 503, 401]
        assert problem in harness.http.list_problems()[0]

    token_file.write_text(old_token)
    assert (reload_and_call(), harness.http.list_problems()) == ([204, 401, 401], [])


def test_offline_request_ends_a_named_reading(harness):
    harness.call("plugs", b'{"power": 9}', "/heater")
    harness.call("plugs", b"false", "/heater/online")
    assert [*harness.rows] == [("heater", "power", 9), ("heater", "online", 0), ("heater", "power", "unavailable")]


@pytest.mark.parametrize(("library", "extra"), [("uvicorn", "console"), ("httptools", "stream")])
def test_missing_library_is_named_with_its_extra(tmp_path, monkeypatch, library, extra):
    monkeypatch.setitem(sys.modules, library, None)
    with pytest.raises(SettingsError, match=rf"needs {library}: .*\[{extra}\]"):
        source.HttpSource(None, [])
