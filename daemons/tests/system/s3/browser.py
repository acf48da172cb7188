"""Pages of two origins upload in headless Chromium, by a presigned PUT and by a form."""

import json
import os
import queue
import subprocess
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from harness import PLAIN, Bucket, run

PAGE = """<!doctype html><script type="module">
const {put, form} = %s;
const attempt = (url, options) => fetch(url, options).then(
  (answer) => [answer.status, answer.headers.get("etag") !== null], () => "blocked");
const data = new FormData();
Object.entries(form.fields).forEach(([name, value]) => data.append(name, value));
data.append("file", new Blob(["by form"]), "form.txt");
// As in the libraries for uploads, a header makes the browser ask before it sends a form.
const headers = {"x-requested-with": "page"};
const outcomes = [
  await attempt(put, {method: "PUT", body: "by put"}),
  await attempt(form.url, {method: "POST", body: data, headers}),
];
await fetch("/", {method: "POST", body: JSON.stringify(outcomes)});
</script>"""


def visit(bucket: Bucket, is_allowed: bool) -> Any:
    """Open the page at a new origin, and return what it reports."""
    form = bucket.s3.generate_presigned_post(bucket.name, "${filename}")
    page = PAGE % json.dumps({"put": PLAIN + bucket.url("put_object", "put.txt"), "form": form})
    reports: queue.Queue[Any] = queue.Queue()

    class Site(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.wfile.write(b"HTTP/1.0 200 OK\r\ncontent-type: text/html\r\n\r\n" + page.encode())

        def do_POST(self) -> None:
            reports.put(json.loads(self.rfile.read(int(self.headers["content-length"]))))

    site = ThreadingHTTPServer(("127.0.0.1", 0), Site)
    threading.Thread(target=site.serve_forever, daemon=True).start()
    origin = f"http://127.0.0.1:{site.server_port}"
    rule = {
        "AllowedOrigins": [origin if is_allowed else "https://app.example.com"],
        "AllowedMethods": ["PUT", "POST"],
        "AllowedHeaders": ["*"],
        "ExposeHeaders": ["ETag"],
    }
    bucket.put_bucket_cors(CORSConfiguration={"CORSRules": [rule]})
    flags = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]
    flags += ["--disable-background-networking", "--disable-component-update", "--no-proxy-server"]
    flags += [
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
        "--remote-debugging-port=0",
    ]
    flags += ["--no-sandbox"] * (os.geteuid() == 0)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        command = ["chromium", *flags, f"--user-data-dir={profile}", origin]
        quiet = subprocess.DEVNULL
        with subprocess.Popen(command, stdout=quiet, stderr=quiet) as browser:
            try:
                return reports.get(timeout=120)
            finally:
                browser.terminate()


def check_pages_upload(one: Bucket, two: Bucket, home: Path) -> None:
    assert visit(one, is_allowed=False) == ["blocked", "blocked"] and one.keys() == []
    assert visit(one, is_allowed=True) == [[200, True], [204, True]]
    assert [two.read(key) for key in one.keys()] == [b"by form", b"by put"]


run(globals())
