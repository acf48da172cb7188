"""Draws keys, policies, ACLs and requests, and compares what the gateways allow with a plain model.

MOOSENG_SEED chooses other cases.
"""

import json
import os
import random
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from botocore import UNSIGNED
from botocore.exceptions import ClientError

from harness import KEY, PLAIN, SECURE, Bucket, admin, client, code, run

# The last bucket is a directory whose name is that of a snapshot.
LIVE = ["pail", "pail2", "pail--real"]
PAST = "pail--monday"
KEYS = ["a", "ann/a", "ann/b/c", "anna/a"]
PREFIXES = ["", "a", "ann", "ann/", "ann/b", "anna/"]
RULE = {"ID": "a", "Filter": {}, "Status": "Disabled", "Expiration": {"Days": 1}}
CORS = {"CORSRules": [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}]}
TAGS = {"Tagging": {"TagSet": [{"Key": "a", "Value": "b"}]}}
UPLOAD = {"UploadId": "00"}
SOURCE = {"CopySource": None}

# For each operation: what it needs, and its further arguments.
OPERATIONS: dict[str, tuple[str, dict[str, Any]]] = {
    "get_object": ("fetch", {}),
    "head_object": ("fetch", {}),
    "get_object_acl": ("read", {}),
    "get_object_tagging": ("read", {}),
    "get_object_attributes": ("read", {"ObjectAttributes": ["ETag"]}),
    "list_parts": ("read", UPLOAD),
    "put_object": ("write", {}),
    "copy_object": ("write", {**SOURCE, "MetadataDirective": "REPLACE"}),
    "delete_object": ("write", {}),
    "delete_objects": ("write", {}),
    "put_object_tagging": ("write", TAGS),
    "delete_object_tagging": ("write", {}),
    "create_multipart_upload": ("write", {}),
    "upload_part": ("write", {**UPLOAD, "PartNumber": 1}),
    "upload_part_copy": ("write", {**UPLOAD, **SOURCE, "PartNumber": 1}),
    "abort_multipart_upload": ("write", UPLOAD),
    "complete_multipart_upload": (
        "write",
        {**UPLOAD, "MultipartUpload": {"Parts": [{"PartNumber": 9, "ETag": "0"}]}},
    ),
    "put_object_acl": ("own", {"ACL": "private"}),
    "list_objects": ("browse", {}),
    "list_objects_v2": ("browse", {}),
    "list_object_versions": ("list", {}),
    "list_multipart_uploads": ("read", {}),
    "head_bucket": ("find", {}),
    "get_bucket_location": ("find", {}),
    "create_bucket": ("inspect", {}),
    **{
        f"get_bucket_{name}": ("inspect", {})
        for name in [
            "acl",
            "cors",
            "policy",
            "policy_status",
            "lifecycle_configuration",
            "tagging",
            "versioning",
            "website",
        ]
    },
    **{
        f"delete_bucket{name}": ("own", {})
        for name in ["", "_cors", "_lifecycle", "_policy", "_tagging"]
    },
    "put_bucket_acl": ("own", {"ACL": "private"}),
    "put_bucket_cors": ("own", {"CORSConfiguration": CORS}),
    "put_bucket_policy": ("own", {"Policy": '{"Statement": []}'}),
    "put_bucket_tagging": ("own", TAGS),
    "put_bucket_lifecycle_configuration": ("own", {"LifecycleConfiguration": {"Rules": [RULE]}}),
}


@dataclass
class Public:
    """What a bucket allows to strangers."""

    reads: list[str] = field(default_factory=list)
    lists: list[str] = field(default_factory=list)
    acls: dict[str, str] = field(default_factory=dict)


@dataclass
class Caller:
    s3: Any
    is_stranger: bool = False
    bucket: str | None = None
    prefix: str = ""
    read_only: bool = False

    def may(self, need: str, bucket: str, name: str, public: Public) -> bool:
        if self.is_stranger:
            by_bucket = any(name.startswith(it) for it in public.reads)
            return {
                "fetch": public.acls.get(name, "public-read" if by_bucket else "") == "public-read",
                "browse": any(name.startswith(it) for it in public.lists),
                "find": bool(public.reads or public.lists),
            }.get(need, False)
        if self.bucket not in (None, bucket, "pail" if bucket == PAST else None) or need == "own":
            return False
        if need == "write" and (self.read_only or bucket == PAST):
            return False
        if need in ("browse", "list") and name + "/" == self.prefix:
            return True
        return need in ("find", "inspect") or name.startswith(self.prefix)


def draw_caller(draw: random.Random) -> Caller:
    bucket = draw.choice([*LIVE, "pail", "pail", None])
    typed, prefix = draw.choice(
        [("", ""), ("/ann", "ann/"), ("/ann*", "ann"), ("/ann/b/", "ann/b/")]
    )
    read_only = not bucket or draw.random() < 0.3
    flags = ["--bucket", bucket + typed] if bucket else []
    key = admin("s3", "key", "create", "all", *flags, *["--ro"] * read_only)
    s3 = client(key, draw.choice([PLAIN, SECURE]))
    return Caller(s3, False, bucket, prefix if bucket else "", read_only)


def draw_public(draw: random.Random, bucket: Bucket) -> Public:
    """Give the bucket a policy and an ACL, and fill it."""
    public = Public(*(draw.sample(PREFIXES, draw.randrange(3)) for _ in range(2)))
    arn, anyone = f"arn:aws:s3:::{bucket.name}", {"Effect": "Allow", "Principal": "*"}
    statements = [
        {**anyone, "Action": "s3:GetObject", "Resource": f"{arn}/{it}*"} for it in public.reads
    ]
    for it in public.lists:
        condition = {"StringLike": {"s3:prefix": f"{it}*"}}
        statements.append(
            {**anyone, "Action": "s3:ListBucket", "Resource": arn, "Condition": condition}
        )
    bucket.put_bucket_policy(Policy=json.dumps({"Statement": statements}))
    is_open = draw.random() < 0.2
    bucket.put_bucket_acl(ACL="public-read" if is_open else "private")
    if is_open:
        public = Public([""], [""])
    for key in KEYS:
        if acl := draw.choice(["", "", "private", "public-read"]):
            public.acls[key] = acl
        bucket.put_object(key, ACL=acl)
    return public


def is_allowed(caller: Caller, name: str, arguments: dict[str, Any]) -> bool:
    try:
        return not getattr(caller.s3, name)(**arguments).get("Errors")
    except ClientError as error:
        status = error.response["ResponseMetadata"]["HTTPStatusCode"]
        assert status in (400, 403, 404), error
        return bool(status != 403)


def attempt(
    draw: random.Random, owner: Any, caller: Caller, name: str, publics: dict[str, Public]
) -> bool:
    """Make one request, and compare its outcome with the model."""
    need, more = OPERATIONS[name]
    bucket, key, prefix = (
        draw.choice([*LIVE, "pail", PAST]),
        draw.choice(KEYS),
        draw.choice(PREFIXES),
    )
    if bucket == PAST and "UploadId" in more:
        bucket = "pail"
    public = publics.get(bucket, Public())
    model = caller.s3.meta.service_model.operation_model(caller.s3.meta.method_to_api_mapping[name])
    drawn = {"Bucket": bucket, "Key": key, "Prefix": prefix, "Delete": {"Objects": [{"Key": key}]}}
    arguments = {it: drawn[it] for it in drawn if it in model.input_shape.members} | more
    right = caller.may(need, bucket, prefix if "Prefix" in arguments else key, public)
    if "UploadId" in more:
        arguments["UploadId"] = owner.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"]
    if "CopySource" in more:
        source = draw.choice([bucket, PAST, "pail2"]), draw.choice(KEYS)
        arguments["CopySource"] = "/".join(source)
        right = right and caller.may("read", *source, Public())
    if need == "write" and "ACL" in model.input_shape.members and draw.random() < 0.3:
        arguments["ACL"] = "public-read"
        right = right and any(key.startswith(it) for it in public.reads)
    assert is_allowed(caller, name, arguments) == right, (name, arguments, caller, public)
    if right and need == "write":
        owner.put_object(Bucket=bucket, Key=key, ACL=public.acls.get(key, ""))
    return right


def check_rights(one: Bucket, two: Bucket, home: Path) -> None:
    draw = random.Random(os.environ.get("MOOSENG_SEED", "0"))
    buckets = [Bucket(name, one.s3) for name in LIVE]
    for bucket in buckets:
        bucket.create_bucket()
    admin("volume", "create", home.with_name("pail"))
    draw_public(draw, buckets[0])
    for snapshot in "monday", "real":
        admin("snapshot", "create", home.with_name("pail"), snapshot)
    # A tenant who may choose the name of a bucket must not get another bucket's snapshot by that.
    tenant = client(admin("s3", "key", "create", "all", "--bucket", PAST))
    assert code(tenant.get_object, Bucket=PAST, Key="a") == "NoSuchBucket"
    stranger = Caller(client(KEY, version=UNSIGNED), is_stranger=True)
    outcomes = []
    for _ in range(12):
        publics = {bucket.name: draw_public(draw, bucket) for bucket in buckets}
        caller = draw_caller(draw)
        shown = {it["Name"] for it in caller.s3.list_buckets()["Buckets"]} & set(LIVE)
        assert shown == {it for it in LIVE if caller.bucket in (None, it)}, caller
        assert not is_allowed(stranger, "list_buckets", {})
        for name, (need, _) in OPERATIONS.items():
            strangers = 8 if need in ("fetch", "browse") else 1
            for who in [caller] * 2 + [stranger] * strangers:
                outcomes.append(attempt(draw, one.s3, who, name, publics))
    assert 0.1 < sum(outcomes) / len(outcomes) < 0.9


run(globals())
