"""Settings and SQL files must be UTF-8."""

from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.text.editor_encodings import decode_edited_file

TEXT = "[alarms]\n\nÜ = 1\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_utf_8_is_read_without_its_byte_order_mark(encoding):
    assert decode_edited_file(Path("a.toml"), TEXT.encode(encoding)) == TEXT


@pytest.mark.parametrize(
    ("content", "line"),
    [(TEXT.encode("cp1252"), 3), (b"\xef\xbb\xbf" + TEXT.encode("cp1252"), 3), (TEXT.encode("utf-16"), 1)],
)
def test_other_encoding_is_refused_with_the_file_and_the_line(content, line):
    with pytest.raises(SettingsError, match=rf"^a\.toml:{line}: this is not UTF-8"):
        decode_edited_file(Path("a.toml"), content)
