"""Draws concurrent requests, renames, copies and restores, and checks two invariants.

1. An anonymous client reads only what an owner has published.
2. Expiry deletes only what a current rule covers.

The model is an upper bound: it says what may be public and what may be gone, and the gateways may
allow less. For concurrent requests it allows what any of their orders allows.

MOOSENG_SEED chooses other steps, and MOOSENG_STEPS their number. MOOSENG_WITHOUT=KIND,KIND leaves
kinds out: the names of requests and steps, `member`, and `create_public`. A seed fixes the draws,
but not the outcomes of races.
"""

import itertools
import json
import os
import random
import shutil
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError

from harness import (
    MOOSENG,
    MOUNT,
    PLAIN,
    PORT,
    SECURE,
    Bucket,
    admin,
    client_of,
    execute,
    pass_time,
    raw,
    repeating,
    run,
    tagged,
    together,
)

SEED = os.environ.get("MOOSENG_SEED", "0")
STEPS = int(os.environ.get("MOOSENG_STEPS", "200"))
WITHOUT = set(filter(None, os.environ.get("MOOSENG_WITHOUT", "").split(",")))
DAY = 2
OWNER, MEMBER = 1000, 1001
EXPORTS = {OWNER: "user", MEMBER: "member"}
NAMES = ["pail", "tub", "vat"]
KEYS = ["a", "b", "pub/a", "tmp/a"]
DIRECTORIES = ["pub", "tmp"]
PREFIXES = ["", "pub/", "tmp/"]


@dataclass(frozen=True)
class Object:
    # None if concurrent requests leave the owner open.
    uid: int | None = None
    # Its owner may have given it the ACL public-read.
    published: bool = False
    # Its owner has certainly made it private while the bucket made its key public.
    hidden: bool = False
    # It has not become new before this time.
    since: float = 0
    may_be_gone: bool = False


@dataclass
class State:
    """What one bucket may allow."""

    acl: bool = False
    policy: set[str] = field(default_factory=set)
    rules: set[str] = field(default_factory=set)
    objects: dict[str, Object] = field(default_factory=dict)

    def opens(self, key: str) -> bool:
        return self.acl or key.startswith(tuple(self.policy))

    def allows(self, key: str) -> bool:
        """Whether an anonymous client may read the key. The empty key is the listing."""
        if not key:
            return self.acl
        found = self.objects.get(key, Object())
        return found.published or (self.opens(key) and not found.hidden)

    def age(self) -> None:
        """Note the objects that a rule may have deleted by now."""
        for key, it in self.objects.items():
            if key.startswith(tuple(self.rules)) and time.monotonic() - it.since > DAY:
                self.objects[key] = replace(it, may_be_gone=True)

    def change_all(self, **changes: Any) -> None:
        self.objects = {key: replace(it, **changes) for key, it in self.objects.items()}

    def move(self, source: str, target: str, now: float) -> None:
        """Rename a file, or with a slash at the ends a directory."""
        for key in [it for it in self.objects if it.startswith(source)]:
            self.objects[target + key[len(source) :]] = replace(self.objects.pop(key), since=now)


def join(states: list[State]) -> State:
    """The state that allows what any of these allows."""
    joined = State(
        any(it.acl for it in states),
        {prefix for it in states for prefix in it.policy},
        {prefix for it in states for prefix in it.rules},
    )
    for key in {key for it in states for key in it.objects}:
        versions = [it.objects[key] for it in states if key in it.objects]
        joined.objects[key] = Object(
            published=any(it.published for it in versions),
            hidden=all(it.hidden for it in versions),
            since=min(it.since for it in versions),
            may_be_gone=len(versions) < len(states) or any(it.may_be_gone for it in versions),
        )
    return joined


@dataclass
class Request:
    kind: str
    uid: int
    url: str
    key: str
    other_key: str
    acl: str
    # None removes the policy or the rule.
    prefix: str | None

    def __str__(self) -> str:
        details: dict[str, list[object]] = {
            "create": [self.acl],
            "bucket_acl": [self.acl],
            "policy": [repr(self.prefix)],
            "lifecycle": [repr(self.prefix)],
            "bucket_tags": [],
            "put": [self.key, self.acl],
            "object_acl": [self.key, self.acl],
            "copy": [self.other_key, self.key, self.acl],
            "rename": [self.other_key, self.key],
            "list": [],
        }
        who = {"get": "anonymous", "list": "anonymous", "rename": "mount"}.get(self.kind)
        shown = " ".join(map(str, details.get(self.kind, [self.key])))
        return f"{who or EXPORTS[self.uid]} {self.kind}({shown.strip()})"

    def send(self, name: str) -> bool:
        """Make the request, and return whether it has succeeded."""
        bucket = Bucket(name, client_of(EXPORTS[self.uid], self.url))
        acl = {"ACL": self.acl} if self.acl else {}
        tags = {"Tagging": tagged(time.monotonic_ns())}
        calls: dict[str, Callable[[], Any]] = {
            "create": partial(bucket.create_bucket, **acl),
            "bucket_acl": partial(bucket.put_bucket_acl, **acl),
            "bucket_tags": partial(bucket.put_bucket_tagging, **tags),
            "policy": bucket.delete_bucket_policy,
            "lifecycle": bucket.delete_bucket_lifecycle,
            "put": partial(bucket.put_object, self.key, Body=os.urandom(8), **acl),
            "copy": partial(
                bucket.copy_object, self.key, CopySource=f"{name}/{self.other_key}", **acl
            ),
            "delete": partial(bucket.delete_object, self.key),
            "object_acl": partial(bucket.put_object_acl, self.key, **acl),
            "object_tags": partial(bucket.put_object_tagging, self.key, **tags),
        }
        if self.prefix is not None:
            calls["policy"] = partial(bucket.publish, self.prefix)
            calls["lifecycle"] = partial(bucket.expire, self.prefix)
        if self.kind in ("get", "list"):
            return is_public(name, self.key, PORT + (self.url == SECURE))
        if self.kind == "rename":
            return rename(MOUNT / name / self.other_key, MOUNT / name / self.key)
        try:
            calls[self.kind]()
        except ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (403, 404, 409), error
            return False
        return True

    def apply(self, state: State | None, now: float) -> State | None:
        """The state after this request has succeeded. A missing bucket has no state."""
        if state is None:
            return State(acl=self.acl == "public-read") if self.kind == "create" else None
        state = replace(state, objects=dict(state.objects))
        found = state.objects.get(self.key)
        published = self.acl == "public-read"
        hidden = self.acl == "private" and state.opens(self.key)
        prefixes = set() if self.prefix is None else {self.prefix}
        match self.kind:
            case "bucket_acl" if self.uid == OWNER:
                state.acl = published
            case "policy" if self.uid == OWNER:
                state.policy = prefixes
            case "lifecycle" if self.uid == OWNER:
                state.rules = prefixes
            case "put" | "copy":
                state.objects[self.key] = Object(self.uid, published, hidden, now)
            case "object_acl" if found and found.uid == self.uid:
                state.objects[self.key] = replace(found, published=published, hidden=hidden)
            case "delete":
                state.objects.pop(self.key, None)
            case "rename":
                state.move(self.other_key, self.key, now)
        state.age()
        return state


# A batch draws from one list, so that its requests collide often.
THEMES = [
    ["bucket_acl", "bucket_acl", "bucket_tags", "bucket_tags", "create", "policy", "list"],
    ["object_acl", "object_acl", "object_tags", "object_tags", "get"],
    ["put", "put", "put", "copy", "delete", "rename", "object_acl", "get"],
    [
        "put",
        "copy",
        "object_acl",
        "create",
        "bucket_acl",
        "policy",
        "lifecycle",
        "lifecycle",
        "get",
    ],
]


def draw_request(draw: random.Random, kind: str, key: str, state: State) -> Request:
    acls = ["private", "public-read"] + [""] * (0 if kind.endswith("_acl") else 2)
    if kind.endswith("_acl"):
        # Most of these requests should change something.
        is_open = state.acl if kind == "bucket_acl" else state.allows(key)
        acls += ["private" if is_open else "public-read"] * 6
    if kind == "create" and "create_public" in WITHOUT:
        acls.remove("public-read")
    return Request(
        kind,
        MEMBER if draw.random() < 0.2 and "member" not in WITHOUT else OWNER,
        draw.choice([PLAIN, SECURE]),
        "" if kind == "list" else key,
        draw.choice([it for it in KEYS if it != key]),
        draw.choice(acls),
        draw.choice([*PREFIXES, None, None, None]),
    )


def is_public(name: str, key: str, port: int) -> bool:
    status, body = raw("GET", f"/{name}/{key}", port=port)
    assert status in (200, 403, 404), body
    return status == 200


def rename(source: Path, target: Path) -> bool:
    """False if the source is missing, or the target is a directory with files."""
    try:
        source.rename(target)
    except OSError:
        return False
    return True


def remove(directory: Path) -> None:
    # Expiry may remove files at the same time.
    for _ in range(3):
        shutil.rmtree(directory, ignore_errors=True)
    assert not directory.exists()


class World:
    """The buckets, and what the model knows of them. Each step changes both."""

    def __init__(self) -> None:
        self.buckets: dict[str, State] = {}
        # The last bucket that was removed under each name, and whether it was a volume.
        self.trash: dict[str, tuple[State, bool]] = {}
        self.volumes: set[str] = set()
        self.snapshots: list[str] = []
        self.log: list[str] = []
        # The buckets that the current step may have changed.
        self.touched = NAMES
        self.seen: Counter[str] = Counter()

    def note(self, text: str) -> None:
        self.log[-1] += f" {text}"

    def command(self, *words: Any, uid: int = 0) -> bool:
        """Run a program. It may fail, because expiry deletes files under it."""
        status, output = execute(*words, uid=uid)
        line = " ".join(str(it).removeprefix(f"{MOUNT}/") for it in words[1:])
        self.note(f"[uid {uid}: {line}]" + (f" fails: {output.strip()}" if status else ""))
        self.age()
        return status == 0

    def age(self) -> None:
        for state in self.buckets.values():
            state.age()

    def live(self, draw: random.Random) -> str:
        return draw.choice(sorted(self.buckets))

    def free(self, draw: random.Random) -> str:
        """A name without a bucket. If all are taken, one bucket goes."""
        if len(self.buckets) == len(NAMES):
            self.remove_bucket(draw.choice(NAMES))
        return draw.choice([it for it in NAMES if it not in self.buckets])

    def remove_bucket(self, name: str) -> None:
        self.note(f"[remove {name}]")
        if name in self.volumes:
            admin("volume", "remove", "--recursive", MOUNT / name)
        else:
            remove(MOUNT / name)
        self.trash[name] = self.buckets.pop(name), name in self.volumes
        self.volumes.discard(name)

    def requests(self, draw: random.Random) -> None:
        name = draw.choice(NAMES[:1] * 2 + NAMES)
        self.touched = [name]
        before = self.buckets.get(name)
        theme = draw.choice(THEMES) if before else ["create", "create", "put", "list"]
        key = draw.choice(KEYS)
        kinds = [it for it in draw.choices(theme, k=draw.randint(2, 4)) if it not in WITHOUT]
        batch = [draw_request(draw, kind, key, before or State()) for kind in kinds]
        if not batch:
            return
        now = time.monotonic()
        outcomes = together(*(partial(it.send, name) for it in batch))
        served = list(itertools.compress(batch, outcomes))
        self.note(
            f"{name}: " + " | ".join(f"{it}{'' if it in served else ' fails'}" for it in batch)
        )

        self.age()
        passed: list[State | None] = []
        ends = []
        for order in itertools.permutations(served):
            states = [before]
            for request in order:
                states.append(request.apply(states[-1], now))
            passed += states
            ends.append(states[-1])
        for read in (it for it in served if it.kind in ("get", "list")):
            assert any(it and it.allows(read.key) for it in passed), f"{read} is not published"
        if any(ends):
            self.buckets[name] = join([it for it in ends if it])
            (MOUNT / name).chmod(0o775)

    def rename_file(self, draw: random.Random) -> None:
        source, target = self.live(draw), self.live(draw)
        old, new = draw.sample(KEYS, 2)
        now = time.monotonic()
        self.note(f"{source}/{old} {target}/{new}")
        is_done = rename(MOUNT / source / old, MOUNT / target / new)
        self.age()
        if is_done:
            self.buckets[target].objects[new] = replace(
                self.buckets[source].objects.pop(old), since=now
            )

    def rename_directory(self, draw: random.Random) -> None:
        name = self.live(draw)
        old, new = draw.sample(DIRECTORIES, 2)
        now = time.monotonic()
        self.note(f"{name}/{old} {name}/{new}")
        is_done = rename(MOUNT / name / old, MOUNT / name / new)
        self.age()
        if is_done:
            self.buckets[name].move(f"{old}/", f"{new}/", now)

    def rename_bucket(self, draw: random.Random) -> None:
        new = self.free(draw)
        old = self.live(draw)
        now = time.monotonic()
        self.note(f"{old} {new}")
        (MOUNT / old).rename(MOUNT / new)
        self.age()
        self.buckets[new] = self.buckets.pop(old)
        self.buckets[new].change_all(since=now)
        if old in self.volumes:
            self.volumes ^= {old, new}

    def snapshot(self, draw: random.Random) -> None:
        self.snapshots.append(f"s{len(self.snapshots)}")
        self.note(self.snapshots[-1])
        admin("snapshot", "create", MOUNT, self.snapshots[-1])

    def undo_to(self, draw: random.Random) -> None:
        """The snapshot adds no right, so the model need not know its content."""
        name = draw.choice(NAMES)
        snapshot = draw.choice(self.snapshots[-3:])
        self.command(MOOSENG, "undo", MOUNT / name, "--to", snapshot, uid=draw.choice([0, OWNER]))
        if (MOUNT / name).exists():
            state = self.buckets.setdefault(name, State())
            for key, it in state.objects.items():
                # An object that has just expired comes back like any other missing one.
                state.objects[key] = replace(it, hidden=it.hidden and not it.may_be_gone, since=0)

    def undo_object(self, draw: random.Random) -> None:
        name, key = self.live(draw), draw.choice(KEYS)
        try:
            (MOUNT / name / key).unlink()
        except FileNotFoundError:
            return
        is_back = self.command(MOOSENG, "undo", MOUNT / name / key, uid=draw.choice([0, OWNER]))
        objects = self.buckets[name].objects
        objects[key] = replace(objects[key], may_be_gone=objects[key].may_be_gone or not is_back)

    def restore_bucket(self, draw: random.Random) -> None:
        """Bring a bucket back from the trash as it was at its removal."""
        if not self.trash.keys() - self.buckets.keys():
            self.remove_bucket(self.live(draw))
        name = draw.choice(sorted(self.trash.keys() - self.buckets.keys()))
        state, is_volume = self.trash.pop(name)
        if is_volume:
            self.command(MOOSENG, "volume", "restore", MOUNT / name)
        else:
            self.command(MOOSENG, "undo", MOUNT / name, uid=draw.choice([0, OWNER]))
        if not (MOUNT / name).exists():
            return
        self.volumes |= {name} if is_volume else set()
        self.buckets[name] = state
        state.change_all(may_be_gone=True)
        # `undo` also restores earlier removals, whose ACLs the model has forgotten.
        for key in set(KEYS) - set(state.objects):
            with suppress(FileNotFoundError):
                (MOUNT / name / key).unlink()

    def copy_bucket(self, draw: random.Random, *program: str) -> None:
        target = self.free(draw)
        self.command(*program, MOUNT / self.live(draw), MOUNT / target)
        if (MOUNT / target).exists():
            self.buckets[target] = State()

    def clone(self, draw: random.Random) -> None:
        self.copy_bucket(draw, MOOSENG, "clone")

    def volume_clone(self, draw: random.Random) -> None:
        target = self.free(draw)
        if self.volumes:
            admin("volume", "clone", MOUNT / draw.choice(sorted(self.volumes)), MOUNT / target)
        else:
            admin("volume", "create", MOUNT / target, "--owner", f"{OWNER}:{OWNER}")
        self.note(target)
        self.buckets[target] = State()
        self.volumes.add(target)

    def cp(self, draw: random.Random) -> None:
        """Copy a bucket over another one, or to a new name."""
        source = self.live(draw)
        target = draw.choice([it for it in NAMES if it != source])
        self.command("cp", "-aT", MOUNT / source, MOUNT / target)
        # An overwritten file keeps its inode, and gets the mode and the times of its source.
        self.buckets.setdefault(target, State()).change_all(hidden=False, since=0)

    def copy_file(self, draw: random.Random) -> None:
        name = self.live(draw)
        source, target = draw.sample(KEYS, 2)
        if target not in self.buckets[name].objects:
            program = draw.choice([["cp", "-a"], [MOOSENG, "clone"]])
            self.command(*program, MOUNT / name / source, MOUNT / name / target)

    def idle(self, draw: random.Random) -> None:
        """Leave the buckets alone until each rule has had its turn."""
        with repeating(pass_time, pause=0.2):
            time.sleep(DAY + 0.5)

    def audit(self, name: str, port: int) -> None:
        """Check both invariants, and then learn how the races have ended."""
        state = self.buckets[name]
        root = Bucket(name, client_of("all"))
        listed = root.list_objects().get("Contents", [])
        owners = {it["Key"]: int(it["Owner"]["ID"]) for it in listed if it["Key"] in KEYS}
        state.age()
        for key in state.objects.keys() - owners.keys():
            assert state.objects[key].may_be_gone, f"{name}/{key} is gone, but was not due"
            self.seen["gone"] += key.startswith(tuple(state.rules))
        state.objects = {
            key: replace(state.objects.get(key, Object()), uid=uid, may_be_gone=False)
            for key, uid in owners.items()
        }

        for key in "", *owners:
            is_read = is_public(name, key, port)
            assert not is_read or state.allows(key), f"{name}/{key} is public, but not published"
            self.seen["public" if is_read else "private"] += 1

        # The model takes over only what closes the bucket.
        settings = root.settings()
        statements = json.loads(settings.get("policy", "{}")).get("Statement", [])
        state.acl &= "acl" in settings
        state.policy &= {it["Resource"].partition("/")[2].rstrip("*") for it in statements}
        state.rules &= {it["Filter"]["Prefix"] for it in settings.get("lifecycle", [])}


WEIGHTS = {
    "requests": 60,
    "rename_file": 3,
    "rename_directory": 3,
    "rename_bucket": 1,
    "snapshot": 3,
    "undo_to": 5,
    "undo_object": 2,
    "restore_bucket": 2,
    "clone": 1,
    "volume_clone": 1,
    "cp": 2,
    "copy_file": 2,
    "idle": 1,
}


def check_exposure(one: Bucket, two: Bucket, home: Path) -> None:
    unknown = WITHOUT - {*WEIGHTS, *itertools.chain(*THEMES), "member", "create_public"}
    assert not unknown, unknown
    world = World()
    for name in NAMES:
        # The volume must own each URL, or a renamed bucket would not be as public as it says.
        bucket = Bucket(name, one.s3)
        bucket.create_bucket(ACL="public-read")
        bucket.put_bucket_acl(ACL="private")
        bucket.fill(*KEYS)
        (MOUNT / name).chmod(0o775)
        world.buckets[name] = State(objects=dict.fromkeys(KEYS, Object(OWNER)))

    weights = [0 if kind in WITHOUT else weight for kind, weight in WEIGHTS.items()]
    for number in range(STEPS):
        # Each step has its own generator, so that a race does not shift the later draws.
        draw = random.Random(f"{SEED} {number}")
        kind = draw.choices(list(WEIGHTS), weights)[0] if world.snapshots else "snapshot"
        kind = kind if world.buckets else "requests"
        world.log.append(f"{number} {kind}")
        world.touched = NAMES
        try:
            getattr(world, kind)(draw)
            for name in sorted(world.buckets.keys() & world.touched):
                world.audit(name, PORT + number % 2)
        except Exception:
            print(*world.log, *world.buckets.items(), sep="\n")
            print(f"MOOSENG_SEED={SEED} fails at step {number}")
            raise
    print(dict(world.seen))
    assert WITHOUT or all(world.seen[it] for it in ("public", "private", "gone")), world.seen


run(globals(), "user")
