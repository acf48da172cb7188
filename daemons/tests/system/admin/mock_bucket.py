"""Serves the working directory as an S3 bucket: mock_bucket.py PORT [CERTIFICATE KEY].

The file `faults` names one fault, whose counter begins anew whenever the text changes:

    needs-checksum       a write without a checksum is refused, as with Object Lock
    refuses-conditions   a conditional write gets 501
    busy                 the first twelve requests for packs get 503
    reset                the first five requests for packs lose their connection
    archived=TEXT        objects with this text in their name cannot be read
    expires-after=COUNT  the caller's keys expire after so many requests for packs
"""

import ssl
import sys
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

DATE = "Fri, 01 Jan 2027 00:00:00 GMT"
pack_requests: Counter[str] = Counter()
lock = threading.Lock()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def answer(self, status: int, body: bytes = b"", content_range: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", DATE)
        if content_range:
            self.send_header("Content-Range", content_range)
        self.end_headers()
        self.wfile.write(body)

    def refuse(self, status: int, code: str) -> None:
        self.answer(status, f"<Error><Code>{code}</Code></Error>".encode())

    def injects_fault(self, name: str) -> bool:
        text = Path("faults").read_text()
        fault, _, value = (text.split() or [""])[0].partition("=")
        is_pack = "packs/" in name
        with lock:
            pack_requests[text] += is_pack
            count = pack_requests[text]

        is_write = self.command == "PUT"
        if fault == "needs-checksum" and is_write and "x-amz-checksum-sha256" not in self.headers:
            self.refuse(400, "MissingChecksum")
        elif fault == "refuses-conditions" and "If-None-Match" in self.headers:
            self.refuse(501, "NotImplemented")
        elif fault == "busy" and is_pack and count <= 12:
            self.refuse(503, "SlowDown")
        elif fault == "reset" and is_pack and count <= 5:
            self.close_connection = True
        elif fault == "archived" and is_pack and value in name:
            self.refuse(403, "InvalidObjectState")
        elif fault == "expires-after" and count > int(value):
            self.refuse(400, "ExpiredToken")
        else:
            return False
        return True

    def list_objects(self, prefix: str) -> None:
        rows = "".join(
            f"<Contents><Key>{path}</Key><Size>{path.stat().st_size}</Size>"
            "<LastModified>2027-01-01T00:00:00Z</LastModified></Contents>"
            for path in sorted(Path(prefix).glob("*"))
        )
        self.answer(200, f"<ListBucketResult>{rows}</ListBucketResult>".encode())

    def read_object(self, path: Path) -> None:
        first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
        with path.open("rb") as file:
            file.seek(first)
            body = file.read(last - first + 1)
        self.answer(206, body, f"bytes {first}-{first + len(body) - 1}/{path.stat().st_size}")

    def serve(self) -> None:
        url = urlsplit(self.path)
        name = unquote(url.path[1:].partition("/")[2])
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path = Path(name)
        if self.injects_fault(name):
            return

        if not name:
            self.list_objects(parse_qs(url.query)["prefix"][0])
        elif self.command == "PUT":
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(body)
            self.answer(200)
        elif path.exists():
            self.read_object(path)
        else:
            self.refuse(404, "NoSuchKey")

    def do_GET(self) -> None:
        self.serve()

    def do_PUT(self) -> None:
        self.serve()


def _main() -> None:
    ThreadingHTTPServer.request_queue_size = 128
    server = ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), _Handler)
    if len(sys.argv) > 2:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(sys.argv[2], sys.argv[3])
        server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever()


if __name__ == "__main__":
    _main()
