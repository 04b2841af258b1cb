"""The question about a file that is not UTF-8."""

from __future__ import annotations

from pathlib import Path

from edgewater.file_formats.reading.compression import FileType
from edgewater.file_formats.reading.encodings import UndecodableTextError, check_text

from .ambiguity import Answer, Question

_MEANINGS = {
    "cp1252": "Western European, from Windows",
    "utf-16": "Unicode, from Excel or PowerShell",
    "cp1250": "Central European, from Windows",
    "cp1251": "Cyrillic, from Windows",
    "latin-1": "Western European, from Unix",
}
_OTHER = Answer(option="--encoding NAME", field="encoding", meaning="another encoding, such as shift_jis or utf-16-le")


def ask_about_encoding(path: Path, content: FileType, encoding: str) -> Question | None:
    """Return a question if the file is text that cannot be decoded whole. Raise SettingsError for an unknown name."""
    if content.kind != "text":
        return None
    try:
        check_text(path, content, encoding)
    except UndecodableTextError as error:
        answers = [
            Answer(
                option=f"--encoding {name}",
                field="encoding",
                value=name,
                meaning=meaning,
                rows=((_decode_sample(error.sample, name),),),
            )
            for name, meaning in _MEANINGS.items()
        ]
        return Question(subject=error.subject, answers=(*answers, _OTHER))
    return None


def _decode_sample(sample: bytes, encoding: str) -> str:
    text = sample.decode(encoding, "replace").replace("\t", " ")
    return "".join(filter(str.isprintable, text))
