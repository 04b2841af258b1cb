"""Compare the encoding of an earlier import with the one in which its file is read now."""

from __future__ import annotations

import codecs
from pathlib import Path

import msgspec

from edgewater.file_formats.reading.compression import detect_file_type, open_decompressed, report_damage
from edgewater.file_formats.reading.encodings import DEFAULT_ENCODING, give_same_text

from .import_store import ImportRecord


def find_stored_encoding(path: Path, previous: ImportRecord) -> str:
    """Return the encoding in which `previous` has read the beginning of `path`. It is empty for a spreadsheet."""
    encoding = previous.plan.table.encoding
    if previous.plan.source and encoding == DEFAULT_ENCODING:
        # Releases up to 0.9 stored the default for all files of messages, although they read marked ones as UTF-16.
        with open_decompressed(path, detect_file_type(path)) as file, report_damage(path):
            if file.read(2) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
                return "utf-16"
    return encoding


def adopt_encoding(path: Path, previous: ImportRecord, encoding: str) -> ImportRecord:
    """Return `previous` as if it had been given `encoding`, unless that would have changed its text.

    The import then continues if the encoding has another spelling, or if its part of the file is only ASCII.
    """
    content = detect_file_type(path)
    if not encoding or content.kind != "text":
        return previous
    stored = find_stored_encoding(path, previous)
    if stored != encoding and not give_same_text(path, content, (stored, encoding), previous.extent):
        return previous

    table = msgspec.structs.replace(previous.plan.table, encoding=encoding)
    return msgspec.structs.replace(
        previous,
        options=msgspec.structs.replace(previous.options, encoding=encoding),
        plan=msgspec.structs.replace(previous.plan, table=table),
    )
