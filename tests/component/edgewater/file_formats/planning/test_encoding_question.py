"""A file that is not UTF-8 gets a question, and is never read by a guess."""

import gzip

import pytest

from edgewater.errors import SettingsError, StopError
from edgewater.file_formats import FileOptions, Question, plan_file

ROW = "2024-03-13 08:00;21,5\n"
ENCODINGS = ["cp1252", "utf-16", "cp1250", "cp1251", "latin-1"]


@pytest.fixture
def plan(tmp_path):
    def plan(content, encoding=""):
        (tmp_path / "file").write_bytes(content)
        return plan_file(tmp_path / "file", FileOptions(encoding=encoding))

    return plan


@pytest.mark.parametrize(
    ("encoding", "name"), [*zip(ENCODINGS, ["Außen €", "Wärme", "Průtok", "Температура", "Strøm"], strict=True)]
)
def test_question_shows_the_line_in_each_fixed_encoding(plan, encoding, name):
    content = f"time;{name}\n{ROW}".encode(encoding)
    question = plan(content)
    assert "line 1 is not valid utf-8" in question.subject
    assert [answer.value for answer in question.answers] == [*ENCODINGS, ""]
    assert question.answers[ENCODINGS.index(encoding)].rows == ((f"time;{name}",),)
    assert plan(content, encoding).header == ("time", name)


@pytest.mark.parametrize(("ending", "pack"), [(b"\n", bytes), (b"\r\n", gzip.compress), (b"\r", bytes)])
def test_question_names_the_line_of_one_damaged_byte_in_a_long_file(plan, ending, pack):
    lines = ["\ufefftime;Wärme".encode(), *[ROW.strip().encode()] * 60_000, b"2024-03-13 08:01;2\xff", b""]
    question = plan(pack(ending.join(lines)))
    assert "line 60002 is not valid utf-8" in question.subject
    assert question.answers[0].rows == (("2024-03-13 08:01;2ÿ",),)


def test_given_encoding_is_strict_too(plan):
    question = plan(f"time;上\n{ROW}{ROW}".encode("utf-16")[:-1], "utf-16")
    assert "line 3 is not valid utf-16" in question.subject
    assert isinstance(plan(f"time;v\n{ROW}".encode("utf-16-le"), "utf-16"), Question)


@pytest.mark.parametrize("encoding", ["", "UTF8"])
def test_byte_order_mark_of_utf_8_is_not_part_of_a_name(plan, encoding):
    assert plan(f"time;v\n{ROW}".encode("utf-8-sig"), encoding).header == ("time", "v")


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf_16_without_a_mark_is_refused_with_the_option(plan, encoding):
    content = f"time;v\n{ROW}".encode(encoding)
    with pytest.raises(StopError, match=r"no table of values.*--encoding utf-16-le or utf-16-be"):
        plan(content)
    assert plan(content, encoding).row_count == 1


@pytest.mark.parametrize("encoding", ["klingon", "hex", "a\0"])
def test_unknown_encoding_is_refused(plan, encoding):
    with pytest.raises(SettingsError, match="there is no encoding"):
        plan(f"time;v\n{ROW}".encode(), encoding)
