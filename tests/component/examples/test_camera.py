"""Tests for examples/camera.py, with a camera on loopback and an ONNX model that names a picture's main colour."""

import io
import random
import re
import threading
from collections.abc import Iterator
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import onnx.parser
import pytest
from PIL import Image

from edgewater.limits import ROW_BYTES_MAX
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


@pytest.fixture(autouse=True)
def model_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    onnx.save(onnx.parser.parse_model(MODEL), "model.onnx")
    Path("labels.txt").write_text("red\ngreen\nblue\n", "utf-8")


def make_noisy_frame(contrast: float) -> Image.Image:
    noise = Image.frombytes("RGB", (1920, 1080), random.Random(1).randbytes(1920 * 1080 * 3))
    return noise.point(lambda value: min(255, max(0, round(128 + contrast * (value - 128)))))


def test_every_picture_is_classified_and_only_one_with_a_new_label_is_sent(snapshot_url: str) -> None:
    with FunctionKit(ROOT / "examples" / "camera.py", config={"snapshot_url": snapshot_url}) as kit:
        for colour, seconds in (("red", 0), ("red", 5), ("blue", 5)):
            Image.new("RGB", (1920, 1080), colour).save("snapshot.jpg")
            kit.advance(seconds)
        rows = kit.rows("sightings")
    assert [(row["label"], bool(row.get("photo"))) for row in rows] == [("red", True), ("red", False), ("blue", True)]
    assert all(0.9 < row["probability"] < 1 for row in rows)
    with Image.open(io.BytesIO(rows[2]["photo"])) as photo:
        assert (photo.format, photo.size) == ("JPEG", (1920, 1080))
        assert photo.getpixel((5, 5)) == pytest.approx((0, 0, 255), abs=3)


@pytest.mark.parametrize(("contrast", "size"), [(0.2, (1920, 1080)), (100, (960, 540))])
def test_noisy_full_hd_frame_fits_a_row_in_the_example_and_in_the_guide(
    snapshot_url: str, contrast: float, size: tuple[int, int]
) -> None:
    make_noisy_frame(contrast).save("snapshot.jpg", quality=95)
    assert Path("snapshot.jpg").stat().st_size > ROW_BYTES_MAX
    guide = (ROOT / "docs" / "arrays.md").read_text("utf-8").split("title=gate.py\n")[1].split("```")[0]
    Path("gate.py").write_text(re.sub(r"Image\.effect_mandelbrot.*", 'Image.open("snapshot.jpg")', guide), "utf-8")

    for file, stream in ((ROOT / "examples" / "camera.py", "sightings"), (Path("gate.py"), "photos")):
        with FunctionKit(file, config={"snapshot_url": snapshot_url}) as kit:
            kit.advance(0)
            (row,) = kit.rows(stream)
        with Image.open(io.BytesIO(row["photo"])) as photo:
            assert photo.size == size
