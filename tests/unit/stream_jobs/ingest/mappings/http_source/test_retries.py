"""Test which repeated requests are new, before and after a wrong HTTP mapping is corrected."""

import json
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.http_source import retries
from tests.unit.stream_jobs.ingest.mappings.http_source.test_source import Harness, expect_rows, make_lines

LINES = 'format = "influx"\ndevice = "a"\nignore = ["tags.host"]'
WRONG_LINES = 'format = "influx"\ndevice = "{field:tags.room}"'
HOOK = 'device = "a"'
WRONG_HOOK = 'device = "{field:room}"'
TIME = '\ntime = "at"'
UNTIMED_LINE = b"m,host=a v=1"
BODY = b'{"m.v": 1}'
TIMED_BODY = b'{"m.v": 1, "at": 1767319445}'


@pytest.fixture
def harness(tmp_path):
    with closing(Harness(tmp_path)) as harness:
        yield harness


def set_keys(harness, keys):
    """Save another version of the mapping `hook`."""
    text = harness.text.replace('device = "{0}"', keys, 1)
    harness.service._sources.set_mappings(parse_mappings(Path("m.toml"), text))


def send(harness, body, times=1, **options):
    return [harness.call("hook", body, "/a", **options).status for _ in range(times)]


@pytest.mark.parametrize(("wrong", "right", "body"), [(WRONG_LINES, LINES, UNTIMED_LINE), (WRONG_HOOK, HOOK, BODY)])
def test_each_message_without_a_time_is_a_dead_letter_or_a_row(harness, wrong, right, body):
    set_keys(harness, wrong)
    assert send(harness, body, 3) == [400] * 3

    set_keys(harness, right)
    assert send(harness, body, 2) == [204] * 2
    assert (harness.letters, harness.rows) == ([body] * 3, expect_rows([1, 1]))


@pytest.mark.parametrize(
    ("wrong", "right", "body"),
    [(WRONG_LINES, LINES, make_lines([1]).strip()), (WRONG_HOOK + TIME, HOOK + TIME, TIMED_BODY)],
)
def test_repeated_message_with_a_time_belongs_to_its_dead_letter(harness, wrong, right, body):
    set_keys(harness, wrong)
    assert send(harness, body, 3) == [400] * 3

    set_keys(harness, right)
    assert send(harness, body) == [204]
    assert (harness.letters, harness.rows) == ([body], Counter())


def test_partly_rejected_request_that_is_resent_after_the_fix_adds_only_its_untimed_line(harness):
    rejected = b"m v=7 1767319445"
    body = make_lines([2, 3]) + rejected + b"\n" + UNTIMED_LINE
    set_keys(harness, 'format = "influx"\ndevice = "{field:tags.host}"')
    assert send(harness, body) == [400]

    set_keys(harness, LINES)
    assert send(harness, body) == [204]
    assert (harness.letters, harness.rows) == ([rejected], expect_rows([2, 3, 1, 1]))


def test_resent_request_is_recognized_beyond_the_remembered_lines(harness, monkeypatch):
    monkeypatch.setattr(retries, "LINES_MAX", 4)
    set_keys(harness, LINES)

    assert send(harness, make_lines(range(10)) + b"bad 1767319445", 2) == [400, 400]
    assert (len(harness.letters), harness.rows) == (1, expect_rows(range(10)))


def test_lines_that_were_rejected_for_the_format_belong_to_their_dead_letter(harness):
    body = b'm,host=a v=1,s="x" 1767319445\n'
    set_keys(harness, WRONG_HOOK)
    assert send(harness, body) == [400]

    set_keys(harness, LINES)
    assert send(harness, body) == [204]
    assert (harness.letters, harness.rows) == ([body], Counter())


@pytest.mark.parametrize(("wrong", "body", "letters"), [(WRONG_HOOK, BODY, 1), (WRONG_LINES, UNTIMED_LINE, 2)])
def test_telegraf_gets_204_for_a_repeat_without_a_time(harness, wrong, body, letters):
    set_keys(harness, wrong)

    assert send(harness, body, 2, agent="Telegraf/1.37.2") == [400, 204]
    assert harness.letters == [body] * letters


@pytest.mark.parametrize(("wrong", "right", "body"), [(WRONG_LINES, LINES, UNTIMED_LINE), (WRONG_HOOK, HOOK, BODY)])
@pytest.mark.parametrize("is_fixed", [True, False])
def test_retry_of_an_unanswered_request_gets_the_answer_of_the_current_mapping(harness, wrong, right, body, is_fixed):
    set_keys(harness, wrong)
    harness.time_out("hook", body, "/a")

    set_keys(harness, right if is_fixed else wrong.replace("room", "floor"))
    response = harness.call("hook", body, "/a")

    assert (harness.letters, harness.rows) == ([body], Counter())
    if is_fixed:
        assert response.status == 204
    else:
        assert "floor" in json.loads(response.body)["error"]


def test_retry_of_a_stored_request_succeeds_although_the_mapping_is_now_wrong(harness):
    harness.time_out("hook", BODY, "/a")
    set_keys(harness, WRONG_HOOK)

    assert send(harness, BODY) == [204]
    assert (harness.letters, harness.rows) == ([], expect_rows([1]))


def test_retry_of_a_rejected_query_string_adds_no_dead_letter(harness):
    harness.time_out("named", b"", "/x?t=1")

    assert harness.call("named", b"", "/x?t=1").status == 400
    assert len(harness.letters) == 1
