"""What the scripts of this folder share. Each is run as SCRIPT MOOSENG MOUNT PORT.

The port has HTTP, the next one HTTPS with cert.pem, and the third the metrics. The gateways serve
the exports `all`, `user` and `reader`. Each check gets a new bucket and its directory.
"""

import http.client
import json
import os
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

MOOSENG, MOUNT, PORT = sys.argv[1], Path(sys.argv[2]), int(sys.argv[3])
PLAIN, SECURE = f"http://127.0.0.1:{PORT}", f"https://127.0.0.1:{PORT + 1}"
MIB = 1 << 20
os.environ["no_proxy"] = "*"


def admin(*words: Any) -> Any:
    return json.loads(subprocess.check_output([MOOSENG, "--json", *words]))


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


class Bucket:
    """The calls of a client for one bucket. A positional argument is the key."""

    def __init__(self, name: str, s3: Any) -> None:
        self.name, self.s3 = name, s3

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(*key: str, **more: Any) -> Any:
            named = {"Key": key[0]} if key else {}
            return getattr(self.s3, name)(Bucket=self.name, **named, **more)

        return call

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


def send(method: str, path: str, body: Any = None, headers: Any = None, port: int = PORT) -> Any:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    connection.request(method, path, body, headers or {})
    return connection.getresponse()


def raw(*args: Any, **more: Any) -> tuple[int, bytes]:
    """The status and the body of the answer to a request that `send` makes."""
    response = send(*args, **more)
    return response.status, response.read()


def until(what: str, holds: Callable[[], object]) -> None:
    end = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < end, what
        time.sleep(0.1)


def run(names: dict[str, Any]) -> None:
    """Run the checks among these names, and exit."""
    clients, failed = [client(KEY), client(KEY, SECURE)], []
    for name, check in [it for it in names.items() if it[0].startswith("check_")]:
        buckets = [Bucket(name.replace("_", "-"), s3) for s3 in clients]
        try:
            buckets[0].create_bucket()
            check(*buckets, MOUNT / buckets[0].name)
        except Exception:
            traceback.print_exc()
            failed.append(name)
    sys.exit(f"failed: {failed}" if failed else 0)


KEY = admin("s3", "key", "create", "all")
