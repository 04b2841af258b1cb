"""Tests for examples/camera.py, with a camera on loopback and an ONNX model that names a picture's main colour."""

from __future__ import annotations

import io
import threading
from collections.abc import Iterator
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import onnx.parser
import pytest
from PIL import Image

from edgewater.testing import FunctionKit
from tests.support.processes import ROOT

MODEL = """
<ir_version: 8, opset_import: ["": 13]>
colours (float[1, 3, 224, 224] pixels) => (float[1, 3] scores) {
    means = GlobalAveragePool(pixels)
    scores = Flatten(means)
}
"""


@pytest.fixture
def snapshot_url(tmp_path: Path) -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}/snapshot.jpg"
        server.shutdown()
        thread.join()


def test_every_picture_is_classified_and_only_one_with_a_new_label_is_sent(
    snapshot_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    onnx.save(onnx.parser.parse_model(MODEL), "model.onnx")
    Path("labels.txt").write_text("red\ngreen\nblue\n", "utf-8")
    with FunctionKit(ROOT / "examples" / "camera.py", config={"snapshot_url": snapshot_url}) as kit:
        for colour, seconds in (("red", 0), ("red", 5), ("blue", 5)):
            Image.new("RGB", (1920, 1080), colour).save("snapshot.jpg")
            kit.advance(seconds)
        rows = kit.rows("sightings")
    assert [(row["label"], bool(row.get("photo"))) for row in rows] == [("red", True), ("red", False), ("blue", True)]
    assert all(0.9 < row["probability"] < 1 for row in rows)
    with Image.open(io.BytesIO(rows[2]["photo"])) as photo:
        assert (photo.format, photo.size) == ("JPEG", (640, 360))
        assert photo.getpixel((5, 5)) == pytest.approx((0, 0, 255), abs=3)
