"""Measures the accuracy and speed of both detectors. Needs python3-skimage for its pictures; see README.md."""

import statistics
import sys
import time
from pathlib import Path

import cv2
import numpy
import skimage.data

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).parent / "program"))
from detect import VARIANTS, load_detector

FACES = 100
TIMED_RUNS = 21


def labelled_frames():
    """Yields each LFW crop, enlarged to 40 to 100 pixels on a 320 x 240 frame, with its centre and label."""
    random = numpy.random.default_rng(1)
    for index, crop in enumerate(skimage.data.lfw_subset()):
        side = int(random.integers(40, 101))
        left, top = int(random.integers(20, 300 - side)), int(random.integers(20, 220 - side))
        enlarged = cv2.resize((crop * 255).astype(numpy.uint8), (side, side), interpolation=cv2.INTER_CUBIC)
        frame = numpy.full((240, 320), enlarged.mean(), numpy.uint8)
        frame[top : top + side, left : left + side] = enlarged
        yield frame, (left + side / 2, top + side / 2), index < FACES


def median_ms(detect, picture):
    times = []
    for _ in range(TIMED_RUNS):
        started = time.process_time()
        detect(picture)
        times.append((time.process_time() - started) * 1000)
    return statistics.median(times)


portrait = cv2.cvtColor(skimage.data.astronaut(), cv2.COLOR_RGB2GRAY)
for variant in VARIANTS:
    detect = load_detector(variant)
    found = false_alarms = 0
    for frame, (x, y), is_face in labelled_frames():
        boxes = detect(frame)
        if is_face:
            found += any(left <= x <= left + width and top <= y <= top + height for left, top, width, height in boxes)
        else:
            false_alarms += len(boxes) > 0
    accuracy = (found + FACES - false_alarms) / (2 * FACES)
    print(
        f"{variant}: {found} of {FACES} faces, {false_alarms} false alarms in {FACES} others, accuracy {accuracy:.3f};",
        f"portrait: {median_ms(detect, portrait):.1f} ms of CPU, faces at {detect(portrait)}",
    )
