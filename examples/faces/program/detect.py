"""Face detection over HTTP with OpenCV's cascade classifiers.

Usage: detect.py accurate|fast|prepare, with the port in $PORT.

POST /      a picture. The detectors answer {"variant", "faces": [[x, y, width, height], ...], "ms"};
            prepare answers a grey picture of at most 640 pixels a side.
GET /probe  processes a fixed frame, so that its latency shows how fast this machine is now.
GET /       a health check.
"""

import json
import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import cv2
import numpy

MODELS = os.environ.get("MODELS", "/usr/share/opencv4")
MAX_BODY_BYTES = 16 * 1024 * 1024
MAX_SIDE = 640

# Model, the factor by which the picture is shrunk first, and the step between the face sizes that are tried.
VARIANTS = {
    "accurate": ("haarcascades/haarcascade_frontalface_alt2.xml", 1, 1.1),
    "fast": ("lbpcascades/lbpcascade_frontalface.xml", 1.5, 1.3),
}

cv2.setNumThreads(1)


def shrink(grey, factor):
    height, width = grey.shape
    size = (max(1, round(width / factor)), max(1, round(height / factor)))
    return grey if factor <= 1 else cv2.resize(grey, size, interpolation=cv2.INTER_AREA)


def load_detector(variant):
    """Returns a function from a grey picture to a list of boxes."""
    model, own_factor, step = VARIANTS[variant]
    cascade = cv2.CascadeClassifier(os.path.join(MODELS, model))
    if cascade.empty():
        sys.exit(f"cannot load {model} from {MODELS}; install opencv-data, or set MODELS")
    lock = threading.Lock()

    def detect(grey):
        factor = max(1, max(grey.shape) / MAX_SIDE) * own_factor
        with lock:
            boxes = cascade.detectMultiScale(shrink(grey, factor), scaleFactor=step, minNeighbors=3)
        return [[round(float(value) * factor) for value in box] for box in boxes]

    return detect


def load_handler(variant):
    """Returns a function from a grey picture to a media type and a body."""
    if variant == "prepare":
        return lambda grey: (
            "image/x-portable-graymap",
            cv2.imencode(".pgm", shrink(grey, max(grey.shape) / MAX_SIDE))[1].tobytes(),
        )
    detect = load_detector(variant)

    def handle(grey):
        started = time.perf_counter()
        faces = detect(grey)
        ms = round((time.perf_counter() - started) * 1000, 1)
        return "application/json", json.dumps({"variant": variant, "faces": faces, "ms": ms}).encode() + b"\n"

    return handle


def serve(variant):
    handle = load_handler(variant)
    frame = cv2.blur(numpy.random.default_rng(1).integers(0, 256, (120, 160), dtype=numpy.uint8), (5, 5))

    class Requests(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def answer(self, status, media_type, body):
            self.send_response(status)
            self.send_header("Content-Type", media_type)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def do_GET(self):
            self.answer(200, *(handle(frame) if self.path == "/probe" else ("text/plain", b"ok\n")))

        def do_POST(self):
            length = self.headers.get("Content-Length", "")
            if not length.isdecimal() or not 0 < int(length) <= MAX_BODY_BYTES:
                self.close_connection = True
                return self.answer(400, "text/plain", b"expected a Content-Length from 1 byte to 16 MiB\n")
            data = numpy.frombuffer(self.rfile.read(int(length)), numpy.uint8)
            grey = cv2.imdecode(data, cv2.IMREAD_GRAYSCALE)
            if grey is None:
                return self.answer(400, "text/plain", b"expected a picture, such as a JPEG or PNG\n")
            self.answer(200, *handle(grey))

        def log_message(self, *_):
            pass

    ThreadingHTTPServer(("", int(os.environ.get("PORT", 8080))), Requests).serve_forever()


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1] not in [*VARIANTS, "prepare"]:
        sys.exit(__doc__)
    serve(sys.argv[1])
