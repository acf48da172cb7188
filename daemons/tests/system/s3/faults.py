"""What clients see while chunkservers do not answer, and at a limit of load."""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import KEY, MIB, Bucket, admin, client, code, run, send, stopped, until

CHUNKSERVERS = [int(pid) for pid in os.environ["CHUNKSERVERS"].split()]


def check_a_slow_copy_keeps_its_connection(one: Bucket, two: Bucket, home: Path) -> None:
    (home / "a").write_bytes(os.urandom(MIB))
    two.read("a")
    # The checksum needs the bytes.
    asked = {"x-amz-copy-source": f"{one.name}/a", "x-amz-checksum-algorithm": "SHA256"}
    url = one.url("copy_object", "b", CopySource=f"{one.name}/a", ChecksumAlgorithm="SHA256")
    with stopped(CHUNKSERVERS):
        response = send("PUT", url, None, asked)
        assert response.status == 200 and response.read(5) == b"<?xml"
    rest = response.read()
    assert rest.count(b"<?xml") == 0 and b"<ChecksumSHA256>" in rest, rest


def check_a_missing_chunkserver_is_a_passing_fault(one: Bucket, two: Bucket, home: Path) -> None:
    patient = Bucket(one.name, client(KEY, read_timeout=120))
    with stopped(CHUNKSERVERS[:1]):
        assert code(patient.put_object, "a", Body=os.urandom(MIB)) == "ServiceUnavailable"


def check_a_download_fails_before_sdks_give_up(one: Bucket, two: Bucket, home: Path) -> None:
    (home / "a").write_bytes(os.urandom(MIB))
    # Only the second gateway may have the bytes in its cache.
    content = two.read("a")
    impatient = Bucket(one.name, client(KEY, read_timeout=45))
    with stopped(CHUNKSERVERS):
        assert code(impatient.read, "a") == "ServiceUnavailable"
    until("the gateway reads again", lambda: code(one.read, "a") is None)
    assert one.read("a") == content


def check_a_limit_of_load_answers_slow_down(one: Bucket, two: Bucket, home: Path) -> None:
    def put() -> str | None:
        return code(one.put_object, "a", Body=os.urandom(20_000))

    admin("quota", "/", "--write", "1k")
    try:
        # An upload that has begun is only slowed down, so it takes a second one to be refused.
        with ThreadPoolExecutor(2) as pool:
            until(
                "the gateway refuses a write",
                lambda: "SlowDown" in list(pool.map(lambda _: put(), range(2))),
            )
        assert one.keys() in ([], ["a"])
    finally:
        admin("quota", "/", "--write", "none")
    until("the gateway writes again", lambda: put() is None)


def check_refused_requests_use_no_limit_up(one: Bucket, two: Bucket, home: Path) -> None:
    admin("quota", "/", "--calls", "2")
    try:
        for key in "abc":
            until("a write is let through", lambda key=key: not code(one.put_object, key))
    finally:
        admin("quota", "/", "--calls", "none")


run(globals())
