# /// script
# dependencies = ["numpy", "onnxruntime", "pillow"]
# [tool.edgewater]
# include = ["model.onnx", "labels.txt"]
# config = { snapshot_url = "http://192.168.1.30/snapshot.jpg" }
# ///
"""Classify a network camera's picture every five seconds, and send the picture only when its label changes.

Run it in a folder with an ONNX image classifier, `model.onnx`, and its labels, one on each line of `labels.txt`:

    pip install numpy onnxruntime pillow
    edgewater up camera.py
"""

from __future__ import annotations

import io
from pathlib import Path
from urllib.request import urlopen

import numpy as np
import onnxruntime
from PIL import Image

from edgewater import config, every

# Models that were trained on ImageNet expect this size, and colours that are scaled like this.
INPUT_SIZE = (224, 224)
MEAN = np.float32([0.485, 0.456, 0.406])
DEVIATION = np.float32([0.229, 0.224, 0.225])
PHOTO_SIZE_MAX = (1920, 1080)
PHOTO_BYTES_MAX = 440 * 1024  # A row holds 448 KiB.

model = onnxruntime.InferenceSession("model.onnx")
labels = Path("labels.txt").read_text("utf-8").splitlines()
previous = {"label": ""}


def classify(image: Image.Image) -> tuple[str, float]:
    """Return the likeliest label and its probability."""
    pixels = (np.asarray(image.resize(INPUT_SIZE), np.float32) / 255 - MEAN) / DEVIATION
    scores = model.run(None, {model.get_inputs()[0].name: pixels.transpose(2, 0, 1)[np.newaxis]})[0].ravel()
    return labels[scores.argmax()], 1 / np.exp(scores - scores.max()).sum()


def to_jpeg(image: Image.Image) -> bytes:
    """Return a JPEG that fits a row. A noisy or detailed picture loses quality first, and then resolution."""
    image.thumbnail(PHOTO_SIZE_MAX)
    while True:
        for quality in (80, 60, 40, 20):
            jpeg = io.BytesIO()
            image.save(jpeg, "JPEG", quality=quality)
            if jpeg.tell() <= PHOTO_BYTES_MAX:
                return jpeg.getvalue()
        image = image.reduce(2)


@every(5, stream="sightings", timeout=30)
def camera() -> dict[str, object]:
    """Return one row. The first one after a restart always has a picture."""
    with urlopen(config["snapshot_url"], timeout=10) as response:  # noqa: S310 - your own setting
        image = Image.open(io.BytesIO(response.read())).convert("RGB")
    label, probability = classify(image)
    photo = to_jpeg(image) if label != previous["label"] else None
    previous["label"] = label
    return {"label": label, "probability": probability, "photo": photo}
