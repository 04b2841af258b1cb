"""The nouns by which a file's column or a message's field is recognized as the name of a device."""

from __future__ import annotations

DEVICE_NOUNS = (
    "asset|beacon|buoy|client|device|equipment|inverter|logger|machine|meter|node|station|stations|stn|terminal|thing|"
    "tracker|turbine|vehicle|"
    "gerät|geraet|messstelle|zähler|zaehler|compteur|estación|estacion|stazione"
)
"""Lowercase alternatives for a regular expression.

Words for a place or a part, such as `room` and `sensor`, are left to the callers. They name the device in a file, but
in a message they are usually a label of the device that sent it.
"""
