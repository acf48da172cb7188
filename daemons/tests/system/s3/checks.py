"""Checks of objects as files, on two gateways beside a mount."""

import hashlib
import io
import os
import re
import signal
import socket
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from urllib.parse import quote

from botocore.exceptions import BotoCoreError
from harness import KEY, MIB, MOUNT, PORT, Bucket, admin, client, code, raw, run


def check_objects_are_files(one, two, home):
    data = os.urandom(3 * MIB + 1)
    put = one.put_object("a/b", Body=data, ContentType="a/b", Metadata={"note": "<&>"}, Tagging="k=v")
    assert put["ETag"] == f'"{hashlib.md5(data).hexdigest()}"'
    assert (home / "a/b").read_bytes() == data == two.read("a/b")
    assert two.read("a/b", Range="bytes=-5") == data[-5:]
    two.copy_object("c", CopySource=f"{one.name}/a/b")
    (home / "c").rename(home / "d")
    head = one.head_object("d")
    assert (head["ETag"], head["ContentType"], head["Metadata"]) == (put["ETag"], "a/b", {"note": "<&>"})
    assert one.get_object_tagging("d")["TagSet"] == [{"Key": "k", "Value": "v"}]
    assert code(one.delete_bucket) == "BucketNotEmpty"
    one.delete_objects(Delete={"Objects": [{"Key": key} for key in ["a/b", "d", "missing"]]})
    assert os.listdir(home) == []
    (home / "of/a/mount").mkdir(parents=True)
    one.put_object("z/")
    assert code(one.delete_bucket) == "BucketNotEmpty" and one.keys() == ["of/a/mount/", "z/"]
    one.delete_object("z/")
    (home / "of/link").symlink_to("a")
    assert code(one.delete_bucket) == "BucketNotEmpty" and (home / "of/a/mount").exists()
    (home / "of/link").unlink()
    one.delete_bucket()
    assert not home.exists()


def check_etags_follow_a_mount(one, two, home):
    etags = [one.put_object("a", Body=b"0", ChecksumAlgorithm="CRC32", Metadata={"mtime": "1", "by": "me"})["ETag"]]
    before = (home / "a").stat()
    for byte in b"1", b"2":
        assert code(two.read, "a", IfNoneMatch=etags[-1]) == "304"
        with open(home / "a", "r+b") as file:
            file.write(byte)
        os.utime(home / "a", ns=(before.st_atime_ns, before.st_mtime_ns))
        assert two.read("a", IfNoneMatch=etags[-1], ChecksumMode="ENABLED") == byte
        assert code(one.put_object, "a", Headers={"If-Match": etags[-1]}) == "PreconditionFailed"
        etags.append(one.list_objects()["Contents"][0]["ETag"])
    assert len(set(etags)) == 3 and one.head_object("a")["Metadata"] == {"by": "me"}


def check_one_conditional_writer_wins(one, two, home):
    condition = {"If-None-Match": "*"}
    for turn in range(5):
        put = lambda n: code([one, two][n % 2].put_object, "log/0", Body=f"{turn} {n}", Headers=condition)
        codes = list(ThreadPoolExecutor(8).map(put, range(8)))
        assert codes.count("PreconditionFailed") == 7, codes
        assert (home / "log/0").read_text() == f"{turn} {codes.index(None)}"
        condition = {"If-Match": one.head_object("log/0")["ETag"]}


def check_listings_are_sorted(one, two, home):
    keys = sorted(["a-", "a.b/1", "a/1", "a/2", "a0", "b c+%<&>\r\n", "folder/", "é"])
    for key in keys:
        one.put_object(key)
    (home / os.fsdecode(b"\xff")).touch()
    for call in "list_objects", "list_objects_v2", "list_object_versions":
        assert two.keys(call) == keys
        assert two.keys(call, Prefix="a", Delimiter="/") == ["a-", "a.b/", "a/", "a0"]


def check_parts_join(one, two, home):
    data = os.urandom(5 * MIB + 17)
    one.put_object("source", Body=data)
    upload = {"UploadId": one.create_multipart_upload("whole")["UploadId"]}
    copied = one.upload_part_copy("whole", PartNumber=1, CopySource=f"{one.name}/source", **upload)["CopyPartResult"]
    sent = [two.upload_part("whole", PartNumber=n, Body=b"end", **upload) for n in (2, 3)]
    parts = [{"PartNumber": n, "ETag": it["ETag"]} for n, it in enumerate([copied, *sent], 1)]
    assert one.keys() == ["source"] and len(one.list_parts("whole", **upload)["Parts"]) == 3
    complete = partial(two.complete_multipart_upload, "whole", **upload)
    assert code(complete, MultipartUpload={"Parts": parts}) == "EntityTooSmall"
    for _ in "first", "repeated":
        assert complete(MultipartUpload={"Parts": parts[:2]})["ETag"].endswith('-2"')
    assert (home / "whole").read_bytes() == data + b"end" and one.read("whole", PartNumber=2) == b"end"
    assert "Uploads" not in one.list_multipart_uploads()
    assert sorted(os.listdir(home)) == ["source", "whole"]


def check_checksums_are_compared(one, two, home):
    data = os.urandom(2 * MIB + 1)
    for bucket in one, two:
        for name in "CRC32", "SHA1", "SHA256":
            bucket.put_object("a", Body=io.BytesIO(data), ChecksumAlgorithm=name)
            got = bucket.get_object("a", ChecksumMode="ENABLED")
            wrong = {f"Checksum{name}": got[f"Checksum{name}"]}
            assert got["Body"].read() == data and "ContentEncoding" not in got
            assert code(bucket.put_object, "b", Body=b"other", **wrong) == "BadDigest"
        assert code(bucket.put_object, "b", Body=b"other", ContentMD5="A" * 22 + "==") == "BadDigest"
    assert os.listdir(home) == ["a"]


def check_checksums_in_urls_are_compared(one, two, home):
    signer = Bucket(one.name, client(KEY))
    query = "?x-amz-checksum-sha256=" + quote(b64encode(hashlib.sha256(b"right").digest()), "")
    signer.s3.meta.events.register("before-sign.s3", lambda request, **_: setattr(request, "url", request.url + query))
    assert b"BadDigest" in raw("PUT", signer.url("put_object", "a"), b"wrong")[1] and os.listdir(home) == []
    assert raw("PUT", signer.url("put_object", "a"), b"right")[0] == 200
    query = "?x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32"
    assert raw("PUT", signer.url("put_object", "a"), b"any")[0] == 200


def check_new_metadata_keeps_the_file(one, two, home):
    (home / "a").write_text("one")
    (home / "a").chmod(0o600)
    before, etag = (home / "a").stat(), one.head_object("a")["ETag"]
    with open(home / "a", "a") as log:
        one.copy_object("a", CopySource=f"{one.name}/a", MetadataDirective="REPLACE", Metadata={"mtime": "1"})
        head, after = two.head_object("a"), (home / "a").stat()
        assert (head["ETag"], head["Metadata"]) == (etag, {"mtime": "1"})
        assert (after.st_ino, after.st_mode) == (before.st_ino, before.st_mode) and after.st_mtime > before.st_mtime
        log.write(" two")
    assert two.read("a") == b"one two" and two.head_object("a")["ETag"] != etag


def check_a_copy_to_itself_in_parts_keeps_the_file(one, two, home):
    content = os.urandom(9_000_000)
    (home / "a").write_bytes(content)
    (home / "a").chmod(0o600)
    before = (home / "a").stat()
    new = {"MetadataDirective": "REPLACE", "Metadata": {"mtime": "1"}}
    one.s3.copy({"Bucket": one.name, "Key": "a"}, one.name, "a", ExtraArgs=new)
    after = (home / "a").stat()
    assert (after.st_ino, after.st_mode) == (before.st_ino, before.st_mode)
    assert two.head_object("a")["Metadata"] == {"mtime": "1"} and two.read("a") == content


def check_departed_clients_leave_no_directories(one, two, home):
    for number in range(20):
        key = f"{number}/x/y/z"
        one.put_object(key)
        with socket.create_connection(("127.0.0.1", PORT), 60) as sender:
            sender.sendall(f"DELETE {one.url('delete_object', key)} HTTP/1.1\r\nhost: 127.0.0.1:{PORT}\r\n\r\n".encode())
            time.sleep(number / 1000)
        two.delete_object(key)
    assert any(not os.listdir(home) or time.sleep(0.2) for _ in range(200)), os.listdir(home)


def check_a_request_ends_with_its_client(one, two, home):
    one.put_object("a", Body=b"old")
    stalled = [int(pid) for pid in os.environ["CHUNKSERVERS"].split()]
    connections = lambda: int(re.search(rb"s3_connections (\d+)", raw("GET", "/metrics", port=PORT + 2)[1])[1])
    before = connections()
    try:
        for pid in stalled:
            os.kill(pid, signal.SIGSTOP)
        for length in 20_000, 200_000:
            with socket.create_connection(("127.0.0.1", PORT), 60) as sender:
                sender.sendall(f"PUT {one.url('put_object', 'a')} HTTP/1.1\r\nhost: 127.0.0.1:{PORT}\r\n".encode())
                sender.sendall(b"content-length: %d\r\n\r\n" % length + os.urandom(length))
                time.sleep(0.3)
        # The chunkservers return before the gateway would give the requests up by itself.
        two.put_object("a", Body=b"new")
    finally:
        for pid in stalled:
            os.kill(pid, signal.SIGCONT)
    assert any(connections() <= before or time.sleep(0.1) for _ in range(100)), "departed clients keep their connections"
    one.put_object("later", Body=os.urandom(200_000))
    assert two.read("a") == b"new"


def check_impossible_keys_are_refused(one, two, home):
    one.put_object("a/b")
    (MOUNT / "outside").write_text("secret")
    (home / "up").symlink_to("..")
    (home / "link").symlink_to("../outside")
    refusals = {"KeyConflict": ["a", "a/b/c", "up/outside", "link"], "KeyTooLongError": ["x" * 256]}
    for expected, keys in {**refusals, "InvalidArgument": ["../outside", "a//b", "/a/b", "a/./b", "\0", ".snapshots/a"]}.items():
        for key in keys:
            assert (code(one.put_object, key), code(one.read, key)) == (expected, "NoSuchKey"), key
            code(one.delete_object, key)
    assert one.keys() == ["a/b"] and (MOUNT / "outside").read_text() == "secret"
    assert code(one.put_object, "b", ServerSideEncryption="AES256") == "NotImplemented"
    assert code(one.put_bucket_versioning, VersioningConfiguration={"Status": "Enabled"}) == "NotImplemented"
    assert code(one.put_object, "b", Metadata={"big": "x" * 9000}) == "MetadataTooLarge"


def check_unknown_changes_change_nothing(one, two, home):
    one.put_object("a", Body=b"kept")
    for header in {"Content-Range": "bytes 1-1/4"}, {"If-Unmodified-Since": "Sat, 01 Jan 2000 00:00:00 GMT"}:
        assert code(one.put_object, "a", Body=b"x", Headers=header) == "NotImplemented"
    odd = Bucket(one.name, client(KEY))
    odd.s3.meta.events.register("before-call.s3", lambda params, **_: params.update(url=params["url"] + "?attributes"))
    assert {code(odd.put_object, "a"), code(odd.delete_object, "a"), code(odd.delete_bucket)} == {"NotImplemented"}
    assert two.read("a") == b"kept"


def check_signatures_are_needed(one, two, home):
    for version in "s3", "s3v4":
        signer = Bucket(one.name, client(KEY, version=version))
        assert raw("PUT", signer.url("put_object", "a"), b"hello")[0] == 200
        assert raw("GET", signer.url("get_object", "a")) == (200, b"hello")
        assert raw("DELETE", signer.url("get_object", "a"))[0] == 403
        assert raw("GET", signer.url("get_object", "a", 8 * 86400))[0] in (400, 403)
        assert raw("PUT", signer.url("put_object", "b"), b"", {"x-amz-copy-source": f"{one.name}/a"})[0] == 403
    by_host = Bucket(one.name, client(KEY, f"http://localhost:{PORT}", s3={"addressing_style": "virtual"}))
    assert raw("GET", by_host.url("get_object", "a"), headers={"Host": f"{one.name}.localhost:{PORT}"}) == (200, b"hello")
    assert code(client({**KEY, "secret_access_key": "wrong"}).list_buckets) == "SignatureDoesNotMatch"
    for acl, status in ("public-read", 200), ("private", 403):
        two.put_bucket_acl(ACL=acl)
        assert [raw(method, f"/{one.name}/a")[0] for method in ("GET", "PUT", "DELETE")] == [status, 403, 403]


def check_keys_have_the_rights_of_exports(one, two, home):
    keys = [admin("s3", "key", "create", export) for export in ("user", "reader")]
    user, reader = (Bucket(one.name, client(key)) for key in keys)
    assert code(user.put_object, "a") == "AccessDenied"
    home.chmod(0o777)
    user.put_object("a", Body=b"mine")
    assert (home / "a").stat().st_uid == 1000 and reader.read("a") == b"mine"
    (home / "a").chmod(0o600)
    assert {code(call, "a") for call in (reader.read, reader.put_object, reader.delete_object)} == {"AccessDenied"}
    admin("s3", "key", "revoke", keys[0]["access_key_id"])
    assert code(user.read, "a") == "InvalidAccessKeyId"


def check_snapshots_and_quotas_apply(one, two, home):
    admin("volume", "create", home)
    one.put_object("a", Body=b"old")
    admin("snapshot", "create", home, "monday")
    one.put_object("a", Body=b"new")
    past = Bucket(f"{one.name}--monday", two.s3)
    assert past.keys() == ["a"] and past.read("a") == b"old" and code(past.delete_object, "a") == "AccessDenied"
    one.copy_object("a", CopySource=f"{past.name}/a")
    assert two.read("a") == b"old"
    times = os.listdir(home / ".snapshots-by-time")
    assert times and all(time.strptime(name, "@GMT-%Y.%m.%d-%H.%M.%S") for name in times)
    admin("quota", home, "--bytes", "1M")
    assert code(one.put_object, "big/file", Body=os.urandom(3 * MIB)) == "QuotaExceeded"
    assert os.listdir(home) == ["a"]


def check_broken_transfers_leave_nothing(one, two, home):
    for length in 100, 6 << 30:
        with socket.create_connection(("127.0.0.1", PORT), 60) as sender:
            sender.sendall(f"PUT {one.url('put_object', 'a/b')} HTTP/1.1\r\nhost: 127.0.0.1:{PORT}\r\n".encode())
            sender.sendall(b"content-length: %d\r\n\r\nhalf" % length)
            sender.shutdown(socket.SHUT_WR)
            assert sender.recv(100).split()[1] == b"400"
    assert os.listdir(home) == []
    with open(home / "big", "wb") as file:
        file.truncate(200 * MIB)
    body = one.get_object("big")["Body"]
    with open(home / "big", "r+b") as file:
        os.pwrite(file.fileno(), b"changed", 199 * MIB)
    one.head_object("big")
    with suppress(BotoCoreError):
        assert b"changed" not in body.read(), "a download has mixed two contents"
    assert b'operation="PutObject",status="400"' in raw("GET", "/metrics", port=PORT + 2)[1]


run(globals())
