"""A decoder file whose behaviour a payload selects."""

from pathlib import Path

SOURCE = """\
import os
import struct
import time
from pathlib import Path

FOLDER = Path(__file__).parent


def parse(payload):
    with (FOLDER / "calls").open("a") as calls:
        print(payload.hex(), file=calls)
    if payload == b"crash":
        os._exit(3)
    while payload == b"hang" or (FOLDER / "hold").exists():
        time.sleep(0.01)
    if payload == b"\\xff":
        return {"state": "offline"}
    return {"power": struct.unpack(">H", payload)[0]}
"""
FORMAT = 'format = "decode.py:parse"\n'


def write_decoder(folder: Path, source: str = SOURCE) -> str:
    """Save the file in one step, and return its format."""
    (folder / "decode.new").write_text(source)
    (folder / "decode.new").replace(folder / "decode.py")
    return f"{folder}/decode.py:parse"


def list_calls(folder: Path) -> list[bytes]:
    calls = folder / "calls"
    return [*map(bytes.fromhex, calls.read_text().split())] if calls.exists() else []


def pack(power: int) -> bytes:
    return power.to_bytes(2)
