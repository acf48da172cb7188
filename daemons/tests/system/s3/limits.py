"""Tenants at their rate limits, and who is charged for a request.

The limit is always red's. The bounds are coarse, because the simulator checks the exact rates.
"""

import hashlib
import os
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from harness import (
    MOOSENG,
    MOUNT,
    OWN,
    PLAIN,
    PORT,
    Bucket,
    admin,
    code,
    key_of,
    own_gateway,
    pass_time,
    raw,
    repeating,
    run,
    send,
    succeed,
    until,
)

RED = MOUNT.with_name("red")
CALLS = 20
# An outage lasts 30 s or more.
RECOVERY = 10


@contextmanager
def limited(calls: int = CALLS) -> Iterator[None]:
    admin("quota", RED, "--calls", str(calls))
    try:
        # Mounts and gateways learn their parts of a limit within two seconds.
        time.sleep(3)
        yield
    finally:
        admin("quota", RED, "--calls", "none")


def red_bucket(blue: Bucket, *keys: str) -> Bucket:
    red = Bucket(blue.name.replace("check", "red"), blue.through("red").s3)
    red.create_bucket()
    red.fill(*keys)
    return red


def fill_on_mount(bucket: Bucket, count: int) -> list[str]:
    """Create objects below `tmp/`. Red's limit does not apply to this mount."""
    bucket.fill("tmp/")
    keys = [f"tmp/{number}" for number in range(count)]
    for key in keys:
        (RED / bucket.name / key).touch()
    return keys


def assert_mostly_served(errors: list[str | None]) -> None:
    assert set(errors) <= {None, "SlowDown"}, set(errors)
    assert errors.count(None) > len(errors) / 2, f"{errors.count(None)} of {len(errors)} are served"


def check_a_flood_gets_about_the_limit(one: Bucket, two: Bucket, home: Path) -> None:
    def visit() -> int:
        return raw("GET", f"/{red.name}/logo")[0]

    def rate(statuses: list[int], seconds: int) -> float:
        # The first seconds use up what the idle tenant has saved.
        time.sleep(2)
        before = statuses.count(200)
        time.sleep(seconds)
        return (statuses.count(200) - before) / seconds

    one.fill("logo")
    red = red_bucket(one, "logo")
    red.publish()
    with limited():
        with repeating(visit, threads=2) as statuses:
            calm = rate(statuses, 4)
        with (
            repeating(visit, threads=60, pause=0.2) as statuses,
            repeating(lambda: code(red.read, "logo"), pause=1) as owner,
            repeating(lambda: code(one.read, "logo"), pause=0.2) as neighbour,
        ):
            flooded = rate(statuses, 8)
        assert set(statuses) == {200, 503}, set(statuses)
        assert calm / 2 < flooded < 2 * CALLS, f"{calm} downloads/s become {flooded} in a flood"
        assert_mostly_served(owner)
        assert set(neighbour) == {None}
        until("service is normal", lambda: [visit() for _ in range(5)] == [200] * 5, RECOVERY)


def start_batch_delete(bucket: Bucket, keys: list[str]) -> Any:
    """The answer to red's DeleteObjects once its status arrives. The SDK waits for the body."""
    xml = "<Delete>" + "".join(f"<Object><Key>{it}</Key></Object>" for it in keys) + "</Delete>"
    path = f"/{bucket.name}?delete"
    digest = b64encode(hashlib.md5(xml.encode()).digest()).decode()
    request = AWSRequest("POST", PLAIN + path, {"Content-MD5": digest}, xml.encode())
    key = key_of("red")
    credentials = Credentials(key["access_key_id"], key["secret_access_key"])
    S3SigV4Auth(credentials, "s3", "us-east-1").add_auth(request)
    return send("POST", path, xml, dict(request.headers))


def check_a_batch_delete_paces_itself(one: Bucket, two: Bucket, home: Path) -> None:
    red = red_bucket(one, "kept")
    directory = RED / red.name / "tmp"
    # Even at one call for each key this outlasts the 10 s after which the early status is due.
    keys = fill_on_mount(red, 14 * CALLS)
    with limited():
        with repeating(lambda: code(red.read, "kept"), pause=1) as owner:
            response = start_batch_delete(red, keys)
            is_early = bool(os.listdir(directory))
            body = response.read()
        assert response.status == 200 and b"<Error>" not in body, body[-500:]
        assert body.count(b"<Deleted>") == len(keys) and os.listdir(directory) == []
        assert_mostly_served(owner)
        until("service is normal", lambda: not code(red.read, "kept"), RECOVERY)
        assert is_early, "the status has waited for the last key"


def check_expiry_paces_itself(one: Bucket, two: Bucket, home: Path) -> None:
    red = red_bucket(one, "kept")
    with own_gateway("red.credential", "--lifecycle-day", "1s"):
        red.through("red", OWN).expire("tmp/")
    count = 5 * CALLS
    fill_on_mount(red, count)
    # The rule keeps its short day. Longer days make the rounds so rare that they cost little.
    with (
        repeating(pass_time, pause=0.5),
        limited(),
        own_gateway("red.credential", "--lifecycle-day", "2m"),
    ):
        began = time.monotonic()
        busy = red.through("red", OWN)
        with repeating(lambda: code(busy.read, "kept"), pause=0.5) as owner:
            until("the objects expire", lambda: not any((RED / red.name).glob("tmp/*")))
        assert_mostly_served(owner)
        assert time.monotonic() - began > count / CALLS / 2, "expiry ignores the limit"
        until("service is normal", lambda: not code(busy.read, "kept"), RECOVERY)


def check_synchronous_writes_obey_the_limit(one: Bucket, two: Bucket, home: Path) -> None:
    mount = Path("red-mount").absolute()
    mount.mkdir()
    succeed(f"{MOOSENG}-mount", "red.credential", mount)
    try:
        with limited(), open(mount / "log", "wb", 0, opener=open_synchronous) as log:
            seconds = 5
            with repeating(lambda: log.write(b"a line\n")) as writes:
                time.sleep(seconds)
            assert seconds < len(writes) < 2 * CALLS * seconds, f"{len(writes)} writes"
            began = time.monotonic()
            assert "log" in os.listdir(mount)
            assert time.monotonic() - began < RECOVERY
    finally:
        succeed(MOOSENG, "umount", mount)


def open_synchronous(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_DSYNC)


def check_a_neighbour_pays_for_no_visitor(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("logo")
    one.publish()
    one.allow_origin("*")
    red = red_bucket(one, "own")
    page = {"Origin": "https://app.example.com", "Access-Control-Request-Method": "GET"}
    requests = {
        "downloads": (200, "GET", f"/{one.name}/logo", {}),
        "downloads of a page": (200, "GET", f"/{one.name}/logo", page),
        "preflights": (200, "OPTIONS", f"/{one.name}/logo", page),
        "requests for no bucket": (403, "GET", "/missing/logo", {}),
        "health checks": (200, "GET", "/_health", {}),
    }
    calls = 10
    with limited(calls):
        for name, (status, method, path, headers) in requests.items():
            # Red is the first export of this gateway. At red's rate these requests would last 20 s.
            began = time.monotonic()
            statuses = {raw(method, path, None, headers, PORT)[0] for _ in range(20 * calls)}
            assert statuses == {status}, (name, statuses)
            assert time.monotonic() - began < 15, f"{name} wait for red's limit"
            assert code(red.read, "own") is None, f"red is charged for {name}"


def check_top_names_keys_and_visitors(one: Bucket, two: Bucket, home: Path) -> None:
    def are_shown() -> bool:
        busy = [it for it in admin("top", "--by", "job") if it["per_second"]["queries"]]
        return jobs <= {it["job"] for it in busy}

    one.fill("logo")
    one.publish()
    jobs = {"anonymous", f"access key {key_of('user')['access_key_id']}"}
    with repeating(lambda: (one.public("logo"), two.read("logo")), pause=0.05):
        until(f"top shows {jobs}", are_shown, 20)


run(globals(), "user")
