"""Judge from a column's name and cells whether it identifies a device or a series, or holds measurements."""

from __future__ import annotations

import re

from edgewater.file_formats.reading.cell_kinds import is_time_name
from edgewater.text.device_nouns import DEVICE_NOUNS

from .columns import ClassifiedColumn

_DEVICE = (
    rf"{DEVICE_NOUNS}|sensor|probe|gauge|capteur|host|source|"
    r"site|plant|location|room|raum|household|building|well|poste|"
    r"serial|sn|mac|imei|eui|deveui|mpan|mprn|nmi|cups|pod|ean|esiid"
)
"""In a file, a sensor, a place or a serial number also identifies the device."""
_SERIES = (
    r"tag|tagname|var|varname|variable|param|parameter|metric|measurement|measurand|quantity|channel|kanal|series|signal|"
    r"point|datapoint|register|obis|phase|element|entity|item|topic|field|pollutant|name|id|uid|uuid|units?|uom"
)
_KEY = r"id|ids|no|nr|num|number|nummer|code|key|name|index"
_STATUS = re.compile(
    r"status|state|mode|quality|qual|qc|flag|valid|error|fault|alarm|event|message|comment|remark|firmware|version|"
    r"condition|weather|summary"
)
_AUXILIARY = re.compile(rf"\b({_KEY}|lat|latitude|lon|long|lng|longitude|elevation|altitude|table|row)\b")
_ROW_ATTRIBUTE = re.compile(r"qual|valid|flag|comment|remark|\b(qc|status|ids?|uuid|table|row)\b|^(no|nr|index|seq)$")


def name_words(name: str) -> str:
    """Return a name as lowercase words: "station id" for StationID and station_id."""
    return " ".join(re.findall(r"[^\W_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).lower()))


def is_status(column: ClassifiedColumn) -> bool:
    """Return True if the name says that the column describes the state or quality of a reading."""
    return _STATUS.search(column.name.lower()) is not None


def describes_rows(column: ClassifiedColumn) -> bool:
    """Return True if the column numbers, dates or rates the rows, so that no reading is lost with it."""
    if column.has_times or (is_time_name(column.name) and _has_integers(column)):
        return True
    return names_series(column) or _ROW_ATTRIBUTE.search(name_words(column.name)) is not None


def _has_integers(column: ClassifiedColumn) -> bool:
    return all(cell.isdigit() for cell in column.number_examples)


def _is_named(column: ClassifiedColumn, nouns: str) -> bool:
    if is_status(column) or column.has_times:
        return False
    words = name_words(column.name)
    if column.is_numeric:
        # "Sensor" and "sensor id" may number sensors, but "sensor 1" and "room temperature" are measurements.
        return _has_integers(column) and re.search(rf"^({nouns})$|\b({nouns}) ?({_KEY})$", words) is not None
    return re.search(rf"\b({nouns}) ?({_KEY})?$", words) is not None


def names_devices(column: ClassifiedColumn) -> bool:
    """Return True if the column is called like one that names devices, such as Station or meter_id."""
    return _is_named(column, _DEVICE)


def names_series(column: ClassifiedColumn) -> bool:
    """Return True if the column is called like one that names devices or readings, such as TagName or channel."""
    return _is_named(column, f"{_DEVICE}|{_SERIES}") or (column.is_numeric and _is_named(column, r"\w+(?= id$)"))


def names_sources(column: ClassifiedColumn) -> bool:
    """Return True if the column is called like one that says where readings come from, such as host or entity_id."""
    return _is_named(column, f"{_DEVICE}|entity|item|topic|tag|tagname")


def is_measurement(column: ClassifiedColumn) -> bool:
    """Return True if the column has numbers that vary and are not ids, flags, coordinates or times."""
    words = name_words(column.name)
    return (
        column.numbers > 0.5 * column.filled
        and len(column.survey.distinct - {""}) > 1
        and not (is_status(column) or names_series(column) or _AUXILIARY.search(words))
        and not (is_time_name(column.name) and _has_integers(column))
    )
