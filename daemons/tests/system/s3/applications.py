"""What applications need beyond objects: odd requests, CORS, forms, policies and lifecycle."""

import hashlib
import json
import os
import subprocess
import time
from base64 import b64encode
from pathlib import Path
from typing import Any

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from harness import (
    KEY,
    MIB,
    MOOSENG,
    PLAIN,
    PORT,
    SECURE,
    Bucket,
    admin,
    client,
    code,
    in_parts,
    post,
    raw,
    run,
    send,
    until,
)


def check_each_writer_uploads_in_parts(one: Bucket, two: Bucket, home: Path) -> None:
    user = Bucket(one.name, client(admin("s3", "key", "create", "user")))
    (home / "ann").mkdir()
    os.chown(home / "ann", 1000, 1000)
    assert in_parts(user, "ann/a")["Location"] == f"{PLAIN}/{one.name}/ann/a"
    assert code(user.create_multipart_upload, "bob/a") == "AccessDenied"
    assert os.listdir(home) == ["ann"]
    own = user.create_multipart_upload("ann/b")["UploadId"]
    assert (home / ".mooseng-uploads").stat().st_uid == 0
    foreign = one.create_multipart_upload("ann/c")["UploadId"]
    in_parts(user, "ann/d/e")
    assert [it["UploadId"] for it in user.list_multipart_uploads()["Uploads"]] == [own]
    assert code(user.abort_multipart_upload, "ann/c", UploadId=foreign) == "NoSuchUpload"
    assert in_parts(two, "a b")["Location"] == f"{SECURE}/{one.name}/a%20b"


def check_odd_requests_are_served(one: Bucket, two: Bucket, home: Path) -> None:
    for bucket in one, two:
        bucket.put_object("a", Body=b"hello", Headers={"Expires": "0"}, ACL="public-read")
        for odd in "Range", "If-Modified-Since", "If-Unmodified-Since", "If-None-Match":
            assert bucket.read("a", Headers={odd: "bytes=0-1,3-4"}) == b"hello"
    assert send("GET", f"/{one.name}/a?1700000000").getheader("expires") == "0"
    assert raw("GET", one.url("get_object", "a"), None, {"Range": "x"}) == (200, b"hello")
    assert (
        raw("GET", one.url("get_object", "b").replace("/b?", "/a?"), None, {"Range": "x"})[0] == 403
    )
    assert raw("DELETE", f"/{one.name}/a", None, {"Expires": "0"})[0] == 403
    old_date = {"If-Modified-Since": time.asctime(time.gmtime(time.time() + 3600))}
    assert raw("GET", f"/{one.name}/a", None, old_date)[0] == 304
    one.put_object("empty")
    status, xml = raw("GET", one.url("get_object", "empty"), None, {"Range": "bytes=0-9"})
    assert status == 416 and b"<ActualObjectSize>0<" in xml
    assert raw("GET", "/_health") == (200, b"")


def check_any_region_serves(one: Bucket, two: Bucket, home: Path) -> None:
    for url in PLAIN, SECURE:
        odd = Bucket(one.name, client(KEY, url, region_name="RegionOne"))
        assert odd.s3.list_buckets()["Buckets"]
        odd.put_object("a", Body=b"hello", ChecksumAlgorithm="CRC32")
        in_parts(odd, "b")
    signer = Bucket(one.name, client(KEY, region_name="US"))
    assert raw("GET", signer.url("get_object", "a")) == (200, b"hello")
    forger = Bucket(one.name, client({**KEY, "secret_access_key": "wrong"}, region_name="US"))
    assert code(forger.s3.list_buckets) == "SignatureDoesNotMatch"
    assert raw("DELETE", forger.url("delete_object", "a"))[0] == 403
    assert raw("GET", signer.url("get_object", "a").replace("Expires=600", "Expires=601"))[0] == 403


def check_xml_names_the_right_keys(one: Bucket, two: Bucket, home: Path) -> None:
    for key in "party \U0001f389", "report", "report & notes":
        one.put_object(key)
    keys = ["party &#127881;", "report<![CDATA[ & notes]]>"]
    xml = "<Delete>" + "".join(f"<Object><Key>{it}</Key></Object>" for it in keys) + "</Delete>"
    assert raw("POST", f"/{one.name}?delete", xml)[0] == 403
    odd = Bucket(one.name, client(KEY))
    odd.s3.meta.events.register_first(
        "before-call.s3.DeleteObjects", lambda params, **_: params.update(body=xml.encode())
    )
    odd.delete_objects(Delete={"Objects": []})
    assert one.keys() == ["report"]


def signed(method: str, path: str, body: bytes = b"", headers: Any = None) -> dict[str, str]:
    """The headers of a signed request whose answer or form the SDK would not accept."""
    request = AWSRequest(method, PLAIN + path, headers, body)
    credentials = Credentials(KEY["access_key_id"], KEY["secret_access_key"])
    S3SigV4Auth(credentials, "s3", "us-east-1").add_auth(request)
    return dict(request.headers)


def check_xml_has_control_characters(one: Bucket, two: Bucket, home: Path) -> None:
    def ask(method: str, rest: str, body: bytes = b"") -> tuple[int, bytes]:
        path = f"/{one.name}{rest}"
        return raw(method, path, body, signed(method, path, body))

    one.put_object("a\x01b")
    for method, rest, body in [
        ("GET", "", b""),
        ("GET", "?list-type=2", b""),
        ("GET", "?versions", b""),
        ("POST", "/a%01b?uploads", b""),
        ("GET", "?uploads", b""),
        ("POST", "?delete", b"<Delete><Object><Key>a&#1;b</Key></Object></Delete>"),
    ]:
        status, xml = ask(method, rest, body)
        assert status == 200 and b"<Key>a&#1;b</Key>" in xml, (rest, xml)
    assert one.keys() == []
    assert ask("GET", "?max-keys=%01")[0] == 400


def check_mended_requests_may_be_large(one: Bucket, two: Bucket, home: Path) -> None:
    data = os.urandom(2 * MIB)
    for bucket in one, two:
        bucket.put_object("a", Body=data, Headers={"Expires": "0"})
        assert bucket.read("a") == data
    path = f"/{one.name}?delete"
    xml = b"<Delete><Object><Key>a</Key></Object>" + b" " * 2 * MIB + b"</Delete>"
    assert raw("POST", path, xml, signed("POST", path, xml))[0] == 200 and one.keys() == []


def check_a_signature_binds_body_and_operation(one: Bucket, two: Bucket, home: Path) -> None:
    digest = b64encode(hashlib.sha256(b"right").digest()).decode()
    hashed = {"x-amz-content-sha256": digest}
    assert raw("PUT", one.url("put_object", "a"), b"wrong", hashed)[0] == 403
    old = Bucket(one.name, client(KEY, version="s3"))
    assert raw("PUT", old.url("put_object", "a") + "&x-id=PutObjectAcl", b"right")[0] == 200
    assert one.read("a") == b"right"


def check_files_of_mounts_have_types(one: Bucket, two: Bucket, home: Path) -> None:
    (home / "a.png").touch()
    one.copy_object("b", CopySource=f"{one.name}/a.png")
    raw("PUT", one.url("put_object", "c.html"), b"<p>")
    types = [two.head_object(key)["ContentType"] for key in one.keys()]
    assert types == ["image/png", "image/png", "application/octet-stream"]


def check_a_tree_of_a_mount_goes_in_one_round(one: Bucket, two: Bucket, home: Path) -> None:
    for name in "out/year/day", "closed", "own/inner":
        (home / name).mkdir(parents=True)
        (home / name / "part").touch()
    (home / "closed").chmod(0o700)
    for name in "own", "own/inner":
        os.chown(home / name, 1000, 1000)
    one.delete_objects(Delete={"Objects": [{"Key": key} for key in one.keys()]})
    assert one.keys() == ["closed/", "own/"]


def check_a_growing_log_is_downloaded(one: Bucket, two: Bucket, home: Path) -> None:
    start = os.urandom(40 * MIB + 7)
    (home / "log").write_bytes(start)
    got, content = one.get_object("log"), b""
    with open(home / "log", "ab", 0) as log:
        while piece := got["Body"].read(4 * MIB):
            content += piece
            log.write(b"a line\n")
            os.fsync(log.fileno())
            one.head_object("log")
    assert content == start and code(one.read, "log", IfMatch=got["ETag"]) == "PreconditionFailed"


def check_absent_settings_are_absent(one: Bucket, two: Bucket, home: Path) -> None:
    for name, error in {
        "bucket_cors": "NoSuchCORSConfiguration",
        "bucket_policy": "NoSuchBucketPolicy",
        "bucket_lifecycle_configuration": "NoSuchLifecycleConfiguration",
        "bucket_encryption": "ServerSideEncryptionConfigurationNotFoundError",
        "bucket_website": "NoSuchWebsiteConfiguration",
        "bucket_replication": "ReplicationConfigurationNotFoundError",
        "bucket_ownership_controls": "OwnershipControlsNotFoundError",
        "object_lock_configuration": "ObjectLockConfigurationNotFoundError",
        "public_access_block": "NoSuchPublicAccessBlockConfiguration",
        "bucket_logging": None,
        "bucket_request_payment": None,
        "bucket_accelerate_configuration": None,
        "bucket_notification_configuration": None,
    }.items():
        assert code(getattr(one, f"get_{name}")) == error, name
        assert code(getattr(Bucket("missing", one.s3), f"get_{name}")) == "NoSuchBucket", name


def check_cors_rules_count(one: Bucket, two: Bucket, home: Path) -> None:
    def ask(origin: str, method: str = "PUT", names: str = "Content-Type") -> Any:
        asked = {"Access-Control-Request-Method": method, "Access-Control-Request-Headers": names}
        return send("OPTIONS", one.url("put_object", "a"), None, {"Origin": origin, **asked})

    page = "https://app.example.com"
    assert ask(page).status == 403
    rule = {
        "AllowedOrigins": ["https://*.example.com"],
        "AllowedMethods": ["PUT"],
        "AllowedHeaders": ["content-*"],
        "ExposeHeaders": ["ETag"],
    }
    two.put_bucket_cors(CORSConfiguration={"CORSRules": [rule]})
    assert one.get_bucket_cors()["CORSRules"] == [rule]
    assert ask(page).getheader("access-control-allow-origin") == page
    refused = ask("https://example.org"), ask(page, "DELETE"), ask(page, names="x-amz-acl")
    assert [it.status for it in refused] == [403] * 3
    put = send("PUT", one.url("put_object", "a"), b"x", {"Origin": page})
    assert put.getheader("access-control-expose-headers") == "ETag"
    user = Bucket(one.name, client(admin("s3", "key", "create", "user")))
    home.chmod(0o777)
    assert code(user.delete_bucket_cors) == "AccessDenied"
    os.chown(home, 1000, 1000)
    user.delete_bucket_cors()
    assert ask(page).status == 403


def check_forms_obey_their_policies(one: Bucket, two: Bucket, home: Path) -> None:
    data = os.urandom(3 * MIB)
    for version in "s3", "s3v4":
        signer = client(KEY, version=version)

        def form(seconds: int = 60, signer: Any = signer) -> Any:
            rules = [
                ["content-length-range", 1, len(data)],
                ["starts-with", "$Content-Type", "image/"],
            ]
            more = {"Content-Type": "image/png"}
            return signer.generate_presigned_post(one.name, "up/${filename}", more, rules, seconds)[
                "fields"
            ]

        good = form()
        for status, fields, content in [
            (400, good, data + b"x"),
            (400, good, b""),
            (403, {**good, "key": "other"}, data),
            (403, {**good, "acl": "public-read"}, data),
            (403, {**good, "Content-Type": "image/png, text/html"}, data),
            (403, {**good, "policy": form(70)["policy"]}, data),
            (403, form(-1), data),
            (403, {"key": "up/a"}, data),
            (400, {**good, "x-ignore-long": "x" * 40_000}, data),
        ]:
            assert post(one, fields, content).status == status, fields
        assert post(one, good, data[:-9], end=b"").status == 400 and os.listdir(home) == []
        done = post(one, good, data)
        assert (done.status, done.getheader("location")) == (204, f"{PLAIN}/{one.name}/up/cat.png")
        assert two.head_object("up/cat.png")["ContentType"] == "image/png"
        assert (home / "up/cat.png").read_bytes() == data
        one.delete_object("up/cat.png")


def check_other_policies_are_refused(one: Bucket, two: Bucket, home: Path) -> None:
    arn = f"arn:aws:s3:::{one.name}"
    good = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"{arn}/*"}
    for change, named in [
        ({"Effect": "Deny"}, "Deny"),
        ({"Action": "s3:*"}, "s3:*"),
        ({"Principal": {"AWS": "arn:aws:iam::1:root"}}, "Principal"),
        ({"NotResource": f"{arn}/a"}, "NotResource"),
        ({"Resource": f"{arn}/*.png"}, "*.png"),
        ({"Resource": f"{arn}2/*"}, f"{arn}2"),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.1"}}}, "aws:SourceIp"),
    ]:
        try:
            one.put_bucket_policy(Policy=json.dumps({"Statement": [good, {**good, **change}]}))
        except one.s3.exceptions.ClientError as error:
            assert named in str(error), error
        assert code(one.get_bucket_policy) == "NoSuchBucketPolicy", change
    one.put_bucket_policy(Policy=json.dumps({"Statement": good}))
    subprocess.check_call(["cp", "-a", home, home.with_name("copy-of-it")])
    assert code(Bucket("copy-of-it", one.s3).get_bucket_policy) == "NoSuchBucketPolicy"


def check_acls_are_kept(one: Bucket, two: Bucket, home: Path) -> None:
    def statuses() -> list[int]:
        return [raw("GET", f"/{one.name}/{key}")[0] for key in ("small", "large", "parts", "copy")]

    for bucket_acl, acl, status in ("private", "public-read", 200), ("public-read", "private", 403):
        one.put_bucket_acl(ACL=bucket_acl)
        one.put_object("small", ACL=acl)
        one.put_object("large", ACL=acl, Body=bytes(MIB))
        in_parts(one, "parts", ACL=acl)
        one.copy_object("copy", CopySource=f"{one.name}/large", ACL=acl)
        assert statuses() == [status] * 4 and raw("GET", f"/{one.name}")[0] == 603 - status
    one.put_object_acl("small", ACL="public-read")
    public = {name: one.get_object_acl("small")[name] for name in ("Owner", "Grants")}
    one.put_object_acl("copy", AccessControlPolicy=public)
    assert statuses() == [200, 403, 403, 200]
    assert code(one.put_object, "a", ACL="public-read-write") == "NotImplemented"


def check_copied_grants_change_nothing(one: Bucket, two: Bucket, home: Path) -> None:
    reads = {"Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{one.name}/open/*"}
    one.put_bucket_policy(
        Policy=json.dumps({"Statement": {"Effect": "Allow", "Principal": "*", **reads}})
    )
    limited = Bucket(one.name, client(admin("s3", "key", "create", "all", "--bucket", one.name)))
    one.put_object("open/0")
    for number, bucket in (0, one), (1, limited):
        for source, target in (f"open/{number}", "closed"), ("closed", f"open/{number + 1}"):
            acl = {name: bucket.get_object_acl(source)[name] for name in ("Owner", "Grants")}
            bucket.copy_object(target, CopySource=f"{one.name}/{source}")
            bucket.put_object_acl(target, AccessControlPolicy=acl)
            assert raw("GET", f"/{one.name}/{target}")[0] == (403 if target == "closed" else 200)


def check_a_key_finds_its_directory(one: Bucket, two: Bucket, home: Path) -> None:
    key = admin("s3", "key", "create", "all", "--bucket", f"s3://{one.name}/ann")
    ann = Bucket(one.name, client(key))
    for name in "ann-1", "ann/a", "ann/b/c", "anna":
        one.put_object(name)
    assert code(ann.head_object, "ann") == "404" and code(ann.put_object, "ann") == "AccessDenied"
    assert ann.keys(Prefix="ann") == ["ann/a", "ann/b/c"]
    assert ann.keys(Prefix="ann", Delimiter="/") == ["ann/"]


def check_keys_can_be_chosen(one: Bucket, two: Bucket, home: Path) -> None:
    create = [MOOSENG, "s3", "key", "create", "all", "--id", "minio-admin", "--secret", "-"]
    secret = "it's $ecret+/"
    for _ in "first", "repeated":
        lines = subprocess.check_output(create, input=secret + "\n", text=True)
    shown = subprocess.check_output(
        ["sh", "-c", lines + 'echo "$AWS_SECRET_ACCESS_KEY"'], text=True
    )
    assert shown == secret + "\n"
    chosen = client({"access_key_id": "minio-admin", "secret_access_key": secret})
    Bucket(one.name, chosen).put_object("a")
    for more in ["--ro"], ["--bucket", "a/../b"]:
        refused = subprocess.run(create + more, input=secret, text=True, capture_output=True)
        assert refused.returncode and len(refused.stderr.splitlines()) == 1, refused


def check_objects_expire(one: Bucket, two: Bucket, home: Path) -> None:
    def is_left(*keys: str) -> bool:
        # The masters' time moves with their log.
        one.put_object("tmp/fresh", Body=b"the same")
        return one.keys() == list(keys) and len(one.list_multipart_uploads()["Uploads"]) == 1

    once = {"Status": "Enabled", "Expiration": {"Days": 1}}
    rules = [
        {
            "ID": "a",
            "Filter": {"Prefix": "tmp/"},
            **once,
            "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1},
        },
        {"ID": "b", "Filter": {"Tag": {"Key": "deleted", "Value": "true"}}, **once},
        {"ID": "c", "Filter": {"Prefix": ""}, **once, "Status": "Disabled"},
    ]
    one.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": rules})
    assert two.get_bucket_lifecycle_configuration()["Rules"] == rules
    began = time.monotonic()
    (home / "tmp").mkdir()
    (home / "tmp/moved-in").write_text("gone")
    os.utime(home / "tmp/moved-in", (0, 0))
    for key in "kept", "tmp/a/b":
        one.put_object(key)
        one.create_multipart_upload(key)
    one.put_object("tagged", Tagging="deleted=true")
    until("a file of a mount expires", lambda: is_left() or not (home / "tmp/moved-in").exists())
    assert time.monotonic() - began > 3
    until("the others expire", lambda: is_left("kept", "tmp/fresh"))
    subprocess.check_call([MOOSENG, "undo", home / "tmp/moved-in"], stdout=subprocess.DEVNULL)
    moving = [{**rules[0], "Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}]
    assert (
        code(one.put_bucket_lifecycle_configuration, LifecycleConfiguration={"Rules": moving})
        == "NotImplemented"
    )
    one.delete_bucket_lifecycle()
    assert (
        b'operation="PutBucketLifecycleConfiguration"' in raw("GET", "/metrics", port=PORT + 2)[1]
    )


run(globals())
