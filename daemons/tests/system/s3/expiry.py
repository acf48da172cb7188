"""What lifecycle rules accept, what they delete, and what they tell. A day lasts DAY seconds."""

import os
import re
import time
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path
from typing import Any

from harness import (
    MOUNT,
    OWN,
    SECURE,
    Bucket,
    admin,
    client,
    code,
    in_parts,
    key_of,
    own_gateway,
    pass_time,
    repeating,
    run,
    stopped,
    succeed,
    until,
)

DAY = 3
RULE = "<ID>a</ID><Status>Enabled</Status>"
FILTER = "<Filter><Prefix>tmp/</Prefix></Filter>"
EXPIRATION = "<Expiration><Days>1</Days></Expiration>"


def wait_a_day(s3: Any) -> None:
    """Wait until a new object has expired, so that the gateways have also seen all older ones."""
    witness = Bucket("witness", s3)
    witness.create_bucket()
    witness.expire()
    witness.fill("a")
    until("the witness expires", lambda: not witness.keys())
    # The round may not have reached the other buckets yet.
    time.sleep(1)


def check_unclear_rules_are_refused(one: Bucket, two: Bucket, home: Path) -> None:
    def status(rule: str, beside: str = "") -> int:
        xml = f"<LifecycleConfiguration>{beside}<Rule>{rule}</Rule></LifecycleConfiguration>"
        bodies.append(xml.encode())
        try:
            by_hand.expire()
        except by_hand.s3.exceptions.ClientError as error:
            return int(error.response["ResponseMetadata"]["HTTPStatusCode"])
        return 200

    bodies: list[bytes] = []
    by_hand = Bucket(one.name, client(key_of("user")))
    by_hand.s3.meta.events.register_first(
        "before-call.s3", lambda params, **_: params.update(body=bodies.pop())
    )
    filters = [
        "<Filter>tmp/</Filter>",
        "<Filter><And>tmp/</And></Filter>",
        "<Filter>tmp/<Prefix></Prefix></Filter>",
        "<Filter><prefix>tmp/</prefix></Filter>",
        "<Filter><And><Suffix>.log</Suffix></And></Filter>",
        "<Filter><Prefix><Value>tmp/</Value></Prefix></Filter>",
        "<Filters><Prefix>tmp/</Prefix></Filters>",
        "<Filter/><Tag><Key>a</Key><Value>b</Value></Tag>",
        "<Filter><Prefix>tmp/</Prefix><Prefix></Prefix></Filter>",
        "<Filter><ObjectSizeGreaterThan>0.5</ObjectSizeGreaterThan></Filter>",
        "<Filter><ObjectSizeLessThan>1k</ObjectSizeLessThan></Filter>",
        f"{FILTER}<Filter/>",
        f"{FILTER}tmp/",
    ]
    expirations = [
        "<Expiration>30<Days>1</Days></Expiration>",
        "<Expiration><Days>30</Days><Days>1</Days></Expiration>",
        "<Expiration><Days>1</Days><Years>1</Years></Expiration>",
        *(f"<Expiration><Days>{it}</Days></Expiration>" for it in ("1.5", "1e3", "1 000", "1y")),
    ]
    statuses = {it: status(RULE + it + EXPIRATION) for it in filters}
    statuses |= {it: status(RULE + FILTER + it) for it in expirations}
    statuses |= {it: status(RULE + FILTER + EXPIRATION, it) for it in ("tmp/", "<Rules/>")}
    wrong = {xml: it for xml, it in statuses.items() if it != 400}
    assert not wrong, wrong
    assert two.settings() == {}

    assert status(f"\n  {RULE}\n  <!-- a comment -->\n  {FILTER}\n  {EXPIRATION}\n") == 200
    assert two.settings()["lifecycle"][0]["Filter"] == {"Prefix": "tmp/"}


def check_duplicate_policy_keys_are_refused(one: Bucket, two: Bucket, home: Path) -> None:
    arn = f"arn:aws:s3:::{one.name}"
    good = f'"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "{arn}/*"'
    for policy in (
        f'{{"Statement": {{"Effect": "Deny", {good}}}}}',
        f'{{"Statement": [{{"Resource": "{arn}/public/*", {good}}}]}}',
        f'{{"Statement": [], "Statement": [{{{good}}}]}}',
    ):
        assert code(one.put_bucket_policy, Policy=policy) == "MalformedPolicy", policy
    assert two.settings() == {}
    one.put_bucket_policy(Policy=f'{{"Statement": [{{{good}}}, {{{good}}}]}}')


def check_rules_obey_sizes(one: Bucket, two: Bucket, home: Path) -> None:
    between = {"Prefix": "", "ObjectSizeGreaterThan": 1, "ObjectSizeLessThan": 3}
    cases: list[tuple[Bucket, dict[str, Any], list[str]]] = [
        (Bucket("not-empty", one.s3), {"ObjectSizeGreaterThan": 0}, ["0"]),
        (Bucket("small", one.s3), {"ObjectSizeLessThan": 2}, ["2", "3"]),
        (Bucket("between", one.s3), {"And": between}, ["0", "1", "3"]),
    ]
    for bucket, sizes, _ in cases:
        bucket.create_bucket()
        for size in range(4):
            bucket.put_object(str(size), Body=bytes(size))
        bucket.expire(Filter=sizes)
        assert bucket.settings()["lifecycle"][0]["Filter"] == sizes
    until("objects expire", lambda: all(len(it.keys()) <= len(left) for it, _, left in cases))
    wait_a_day(one.s3)
    for bucket, sizes, spared in cases:
        assert bucket.keys() == spared, (sizes, bucket.keys())


def assert_lives_a_day(bucket: Bucket, key: str, since: float) -> None:
    until("the object expires", lambda: code(bucket.head_object, key))
    assert time.monotonic() - since > DAY, f"{key} has expired early"


def check_a_moved_directory_is_new(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("results/run/deep/a")
    one.expire("outbox/")
    wait_a_day(one.s3)
    one.fill("outbox/")
    moved = time.monotonic()
    (home / "results/run").rename(home / "outbox/run")
    assert_lives_a_day(two, "outbox/run/deep/a", moved)


def check_a_renamed_bucket_is_new(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("dir/a")
    wait_a_day(one.s3)
    moved = time.monotonic()
    renamed = Bucket(home.rename(MOUNT / "renamed").name, two.s3)
    renamed.expire()
    assert_lives_a_day(renamed, "dir/a", moved)


def check_directory_objects_stay(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("empty/", "inbox/", "inbox/a", "implied/a")
    one.expire()
    until("the files expire", lambda: not any(key.endswith("a") for key in two.keys()))
    wait_a_day(one.s3)
    assert sorted(os.listdir(home)) == ["empty", "inbox"], os.listdir(home)
    assert two.keys() == ["empty/", "inbox/"]


def check_an_unreadable_directory_is_skipped(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("a", "closed/kept", "z/a")
    os.chown(home / "closed", 0, 0)
    (home / "closed").chmod(0o700)
    one.expire()
    root = one.through("all")
    until("the readable objects expire", lambda: root.keys() == ["closed/kept"], 10 * DAY)


def interrupt_expiry(bucket: Bucket, home: Path, save: Callable[[Path], Path]) -> None:
    """Pause a gateway while it empties a directory, save the directory, and let the gateway go on.

    The gateway is then often between its look at an object and the removal. Only this gateway
    applies the rules, because no other one serves their user.
    """
    export = bucket.name
    admin("export", "create", export, "--volume", MOUNT, "--all-as", "1003:1003")
    directories = [home / f"dir-{turn}" for turn in range(8)]
    for directory in directories:
        bucket.fill(f"{directory.name}/")
        for number in range(150):
            (directory / f"{number:03}").touch()
    succeed("chown", "-R", "1003:1003", home)
    wait_a_day(bucket.s3)

    left = {}
    with own_gateway(f"{export}.credential", "--lifecycle-day", f"{DAY}s") as pid:
        for directory in directories:
            bucket.through(export, OWN).expire(f"{directory.name}/")
            until(
                "expiry begins", partial(code, bucket.head_object, f"{directory.name}/000"), pause=0
            )
            with stopped([pid]):
                saved = save(directory)
                left[saved] = len(os.listdir(saved))
            time.sleep(0.2)
    assert any(left.values()), "expiry was never interrupted"
    late = {path.name: count - len(os.listdir(path)) for path, count in left.items()}
    assert not any(late.values()), f"objects have expired although no rule covered them: {late}"


def check_a_removed_rule_deletes_no_more(one: Bucket, two: Bucket, home: Path) -> None:
    def remove_rule(directory: Path) -> Path:
        one.through("all").delete_bucket_lifecycle()
        return directory

    interrupt_expiry(one, home, remove_rule)


def check_a_rescued_directory_loses_no_more(one: Bucket, two: Bucket, home: Path) -> None:
    def move_away(directory: Path) -> Path:
        return directory.rename(home / f"rescued-{directory.name}")

    interrupt_expiry(one, home, move_away)


def check_answers_announce_the_expiry(one: Bucket, two: Bucket, home: Path) -> None:
    def answers(key: str) -> dict[str, Any]:
        return {
            "PutObject": one.put_object(key),
            "CopyObject": two.copy_object(key, CopySource=f"{one.name}/source"),
            "CompleteMultipartUpload": in_parts(one, key),
            "GetObject": two.get_object(key),
            "HeadObject": one.head_object(key),
        }

    one.fill("source")
    days = 1000
    one.expire("tmp/", days)
    for operation, answer in answers("tmp/a").items():
        header = re.fullmatch(
            'expiry-date="(.* GMT)", rule-id="tidy"', answer.get("Expiration", "")
        )
        assert header, (operation, answer.get("Expiration"))
        left = parsedate_to_datetime(header[1]).timestamp() - time.time()
        assert abs(left - days * DAY) < 120, (operation, header[0])
    assert not any("Expiration" in it for it in answers("kept").values())

    one.expire(days=days, Filter={"Tag": {"Key": "old", "Value": "yes"}})
    assert "Expiration" in one.put_object("tagged", Tagging="old=yes")
    assert "Expiration" in two.head_object("tagged") and "Expiration" not in two.head_object("kept")
    one.expire(days=days, Status="Disabled")
    assert "Expiration" not in two.head_object("tagged")


def check_the_trash_names_the_key_or_rule(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("deleted", "expired", "unlinked")
    one.through("all", SECURE).delete_object("deleted")
    (home / "unlinked").unlink()
    one.expire()
    until("the object expires", lambda: not one.keys())
    agents = {it["name"]: it.get("agent") for it in admin("trash", home)}
    key = f"access key {key_of('all')['access_key_id']}"
    assert agents == {"deleted": key, "expired": "lifecycle rule tidy", "unlinked": None}, agents


def check_top_names_the_rule(one: Bucket, two: Bucket, home: Path) -> None:
    def is_shown() -> bool:
        return any(it["job"] == "lifecycle rule busy" for it in admin("top", "--by", "job"))

    one.expire(ID="busy")
    with repeating(lambda: (home / str(time.monotonic_ns())).touch(), pause=0.1):
        until("top names the rule", is_shown, 10 * DAY)


with repeating(pass_time, pause=0.2):
    run(globals(), "user")
