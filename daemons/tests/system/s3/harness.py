"""What the scripts of this folder share. Each is run as SCRIPT MOOSENG MOUNT PORT.

The port has HTTP, the next one HTTPS with cert.pem, and the third the metrics. The fourth is free
for a script's own gateway. mod.rs lists the exports that the gateways serve, and MOUNT is the root
of the export `all`. Each check gets a new bucket and its directory.

MOOSENG_CHECKS=NAME,NAME runs only the checks whose names contain one of these.
"""

import http.client
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

MOOSENG, MOUNT, PORT = sys.argv[1], Path(sys.argv[2]), int(sys.argv[3])
PLAIN, SECURE = f"http://127.0.0.1:{PORT}", f"https://127.0.0.1:{PORT + 1}"
OWN_PORT = PORT + 3
OWN = f"http://127.0.0.1:{OWN_PORT}"
MIB = 1 << 20
TLS = ssl.create_default_context(cafile="cert.pem")
os.environ.update(no_proxy="*", AWS_EC2_METADATA_DISABLED="true")


def admin(*words: Any) -> Any:
    return json.loads(subprocess.check_output([MOOSENG, "--json", *words]))


def execute(*words: Any, uid: int = 0) -> tuple[int, str]:
    """The exit code and all output of a program that runs as this user."""
    user = ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups"] if uid else []
    done = subprocess.run([*user, *words], stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    return done.returncode, done.stdout.decode()


def succeed(*words: Any, uid: int = 0) -> str:
    """All output of a program that must succeed."""
    status, output = execute(*words, uid=uid)
    assert status == 0, (words, output)
    return output


def client(key: Any, url: str = PLAIN, version: Any = "s3v4", **options: Any) -> Any:
    config = Config(signature_version=version, retries={"total_max_attempts": 1}, **options)
    keys = {f"aws_{name}": key[name] for name in ["access_key_id", "secret_access_key"]}
    region = options.get("region_name", "us-east-1")
    made = boto3.client("s3", region, endpoint_url=url, verify="cert.pem", config=config, **keys)

    # Each call takes further `Headers`, because older releases of the SDK lack some of them.
    def take(params: Any, context: Any, **_: Any) -> None:
        context["more"] = params.pop("Headers", {})

    def add(params: Any, context: Any, **_: Any) -> None:
        params["headers"].update(context["more"])

    made.meta.events.register("provide-client-params.s3", take)
    made.meta.events.register("before-call.s3", add)
    return made


@cache
def key_of(export: str) -> Any:
    return admin("s3", "key", "create", export)


@cache
def client_of(export: str, url: str = PLAIN) -> Any:
    return client(key_of(export), url)


class Bucket:
    """The calls of a client for one bucket. A positional argument is the key."""

    def __init__(self, name: str, s3: Any) -> None:
        self.name, self.s3 = name, s3

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(*key: str, **more: Any) -> Any:
            named = {"Key": key[0]} if key else {}
            return getattr(self.s3, name)(Bucket=self.name, **named, **more)

        return call

    def through(self, export: str, url: str = PLAIN) -> "Bucket":
        """The bucket of this name for a key of that export."""
        return Bucket(self.name, client_of(export, url))

    def fill(self, *keys: str, **more: Any) -> None:
        for key in keys:
            self.put_object(key, Body=b"" if key.endswith("/") else key.encode(), **more)

    def publish(self, prefix: str = "") -> None:
        """Store a policy that lets anonymous clients read below the prefix."""
        reads = {"Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{self.name}/{prefix}*"}
        statement = {"Effect": "Allow", "Principal": "*", **reads}
        self.put_bucket_policy(Policy=json.dumps({"Statement": [statement]}))

    def expire(self, prefix: str = "", days: int = 1, **more: Any) -> None:
        """Store one lifecycle rule, whose ID is `tidy`."""
        rule = {"ID": "tidy", "Status": "Enabled", "Filter": {"Prefix": prefix}}
        rules = [{**rule, "Expiration": {"Days": days}, **more}]
        self.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": rules})

    def allow_origin(self, origin: str) -> None:
        rule = {"AllowedOrigins": [origin], "AllowedMethods": ["GET"]}
        self.put_bucket_cors(CORSConfiguration={"CORSRules": [rule]})

    def public(self, *keys: str) -> list[str]:
        """Those of the keys that an anonymous client can read. The empty key is the listing."""
        statuses = {key: raw("GET", f"/{self.name}/{key}")[0] for key in keys}
        assert set(statuses.values()) <= {200, 403, 404}, statuses
        return [key for key in keys if statuses[key] == 200]

    def settings(self) -> dict[str, Any]:
        """The settings that the bucket has. `acl` is among them if it is public-read."""
        found: dict[str, Any] = {}
        for name, call, field in [
            ("policy", self.get_bucket_policy, "Policy"),
            ("cors", self.get_bucket_cors, "CORSRules"),
            ("lifecycle", self.get_bucket_lifecycle_configuration, "Rules"),
            ("tags", self.get_bucket_tagging, "TagSet"),
        ]:
            try:
                found[name] = call()[field]
            except ClientError as error:
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 404, error
        if any("URI" in it["Grantee"] for it in self.get_bucket_acl()["Grants"]):
            found["acl"] = "public-read"
        return found

    def read(self, key: str, **more: Any) -> Any:
        return self.get_object(key, **more)["Body"].read()

    def keys(self, call: str = "list_objects_v2", **more: Any) -> list[str]:
        paginator = self.s3.get_paginator(call)
        pages = paginator.paginate(Bucket=self.name, PaginationConfig={"PageSize": 1}, **more)
        found = "[Contents[].Key, Versions[].Key, CommonPrefixes[].Prefix][] | [?@]"
        return list(pages.search(found))

    def url(self, call: str, key: str, seconds: int = 600, **more: Any) -> str:
        params = {"Bucket": self.name, "Key": key, **more}
        return "/" + str(self.s3.generate_presigned_url(call, params, seconds)).split("/", 3)[3]


def code(call: Callable[..., Any], *args: Any, **more: Any) -> str | None:
    """The error of a call, or None."""
    try:
        call(*args, **more)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return None


def tagged(value: object) -> dict[str, Any]:
    """The argument `Tagging` for one tag."""
    return {"TagSet": [{"Key": "tag", "Value": str(value)}]}


def together(*calls: Callable[[], Any]) -> list[Any]:
    """The results of calls that start at the same moment."""
    barrier = threading.Barrier(len(calls))

    def start(call: Callable[[], Any]) -> Any:
        barrier.wait()
        return call()

    with ThreadPoolExecutor(len(calls)) as pool:
        return list(pool.map(start, calls))


def send(method: str, path: str, body: Any = None, headers: Any = None, port: int = PORT) -> Any:
    connection = (
        http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=TLS)
        if port == PORT + 1
        else http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    )
    connection.request(method, path, body, headers or {})
    return connection.getresponse()


def raw(*args: Any, **more: Any) -> tuple[int, bytes]:
    """The status and the body of the answer to a request that `send` makes."""
    response = send(*args, **more)
    return response.status, response.read()


def in_parts(bucket: Bucket, key: str, **more: Any) -> Any:
    upload = {"UploadId": bucket.create_multipart_upload(key, **more)["UploadId"]}
    part = {
        "PartNumber": 1,
        "ETag": bucket.upload_part(key, PartNumber=1, Body=b"x", **upload)["ETag"],
    }
    return bucket.complete_multipart_upload(key, MultipartUpload={"Parts": [part]}, **upload)


def post(bucket: Bucket, fields: dict[str, str], data: bytes, end: bytes = b"\r\n--B--") -> Any:
    head = '--B\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n'
    body = "".join(head.format(name, "") + f"{value}\r\n" for name, value in fields.items())
    body += head.format("file", '; filename="cat.png"')
    kind = {"Content-Type": "multipart/form-data; boundary=B"}
    return send("POST", f"/{bucket.name}", body.encode() + data + end, kind)


def until(what: str, holds: Callable[[], object], seconds: float = 120, pause: float = 0.1) -> None:
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end, what
        time.sleep(pause)


@contextmanager
def repeating(call: Callable[[], Any], threads: int = 1, pause: float = 0) -> Iterator[list[Any]]:
    """Repeat a call in the background. The list grows by each result."""
    results: list[Any] = []
    ended = threading.Event()

    def repeat() -> None:
        while not ended.is_set():
            results.append(call())
            ended.wait(pause)

    with ThreadPoolExecutor(threads) as pool:
        loops = [pool.submit(repeat) for _ in range(threads)]
        try:
            yield results
        finally:
            ended.set()
    for loop in loops:
        loop.result()


@contextmanager
def stopped(pids: list[int]) -> Iterator[None]:
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def pass_time() -> None:
    """Write to the masters' log, because the ages of objects grow only with that."""
    os.utime(MOUNT)


@contextmanager
def own_gateway(*words: str) -> Iterator[int]:
    """Run a third gateway at OWN with these arguments, and yield its process id."""
    address = f"127.0.0.1:{OWN_PORT}"
    with subprocess.Popen([MOOSENG, "s3", "serve", "--listen", address, *words]) as gateway:

        def listens() -> bool:
            assert gateway.poll() is None, "the gateway has ended"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", OWN_PORT)) == 0

        try:
            until("the gateway listens", listens)
            yield gateway.pid
        finally:
            gateway.terminate()


def run(names: dict[str, Any], export: str = "all") -> None:
    """Run the checks among these names with a key of the export, and exit."""
    chosen = os.environ.get("MOOSENG_CHECKS", "").split(",")
    checks = [it for it in names if it.startswith("check_") and any(part in it for part in chosen)]
    assert checks, f"no check matches {chosen}"
    failed = []
    for name in checks:
        buckets = [Bucket(name.replace("_", "-"), client_of(export, it)) for it in (PLAIN, SECURE)]
        try:
            buckets[0].create_bucket()
            names[name](*buckets, MOUNT / buckets[0].name)
        except Exception:
            traceback.print_exc()
            failed.append(name)
    sys.exit(f"failed: {failed}" if failed else 0)


KEY = key_of("all")
