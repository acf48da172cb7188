"""Who may publish a bucket or an object, and updates of settings that race each other."""

import errno
import os
import stat
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from harness import (
    MOUNT,
    SECURE,
    Bucket,
    admin,
    code,
    in_parts,
    post,
    run,
    succeed,
    tagged,
    together,
)

# A gateway that rewrites all settings at once loses a third of the races.
RACES = 30


def check_creating_a_bucket_again_opens_nothing(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("payroll")
    assert code(two.create_bucket, ACL="public-read") == "BucketAlreadyOwnedByYou"
    assert one.public("", "payroll") == [] and one.settings() == {}
    two.create_bucket()
    two.create_bucket(ACL="private")

    site = Bucket("site", one.s3)
    site.create_bucket(ACL="public-read")
    site.fill("page")
    for acl in {"ACL": "public-read"}, {}:
        site.create_bucket(**acl)
        assert site.public("", "page") == ["", "page"]


def check_only_the_creator_chooses_the_acl(one: Bucket, two: Bucket, home: Path) -> None:
    for turn in range(RACES):
        user = Bucket(f"raced-{turn}", one.s3)
        root = user.through("all")
        _, refusal = together(
            user.create_bucket, partial(code, root.create_bucket, ACL="public-read")
        )
        # The directory's owner tells which request has created it.
        is_roots = (MOUNT / user.name).stat().st_uid == 0
        assert refusal == (None if is_roots else "BucketAlreadyOwnedByYou")
        assert bool(user.public("")) == is_roots


def check_settings_of_a_bucket_change_at_once(one: Bucket, two: Bucket, home: Path) -> None:
    for turn in range(RACES):
        one.put_bucket_acl(ACL="public-read")
        together(
            partial(one.put_bucket_acl, ACL="private"),
            partial(two.put_bucket_tagging, Tagging=tagged(f"turn-{turn}/")),
            partial(one.publish, f"turn-{turn}/"),
            partial(two.allow_origin, f"https://turn-{turn}/"),
            partial(two.expire, f"turn-{turn}/"),
        )
        settings = one.settings()
        assert sorted(settings) == ["cors", "lifecycle", "policy", "tags"], settings
        assert all(f"turn-{turn}/" in str(it) for it in settings.values()), (turn, settings)
        assert one.public("") == []


def check_settings_of_an_object_change_at_once(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("a")
    for turn in range(2 * RACES):
        acl, public = ("private", []) if turn % 2 else ("public-read", ["a"])
        together(
            partial(one.put_object_acl, "a", ACL=acl),
            partial(two.put_object_tagging, "a", Tagging=tagged(turn)),
        )
        assert one.public("a") == public, f"the ACL {acl} is lost"
        assert one.get_object_tagging("a")["TagSet"] == tagged(turn)["TagSet"]


def check_only_the_owner_configures_a_bucket(one: Bucket, two: Bucket, home: Path) -> None:
    home.chmod(0o775)
    member = one.through("member", SECURE)
    member.fill("may-write")
    changes: list[Callable[[Bucket], Any]] = [
        lambda it: it.put_bucket_acl(ACL="public-read"),
        lambda it: it.publish(),
        lambda it: it.allow_origin("*"),
        lambda it: it.expire(),
    ]
    assert [code(change, member) for change in changes] == ["AccessDenied"] * 4
    assert one.settings() == {}

    for change in changes:
        change(one.through("all"))
    settings = one.settings()
    assert sorted(settings) == ["acl", "cors", "lifecycle", "policy"]
    assert code(member.put_bucket_acl, ACL="private") == "AccessDenied"
    for name in "policy", "cors", "lifecycle":
        assert code(getattr(member, f"delete_bucket_{name}")) == "AccessDenied"
    assert one.settings() == settings


def check_only_the_owner_changes_an_objects_acl(one: Bucket, two: Bucket, home: Path) -> None:
    home.chmod(0o775)
    member = one.through("member")
    one.fill("closed")
    one.fill("open", ACL="public-read")
    member.fill("foreign")
    for name in "closed", "open", "foreign":
        (home / name).chmod(0o664)

    assert code(member.put_object_acl, "closed", ACL="public-read") == "AccessDenied"
    assert code(member.put_object_acl, "open", ACL="private") == "AccessDenied"
    assert code(two.put_object_acl, "foreign", ACL="public-read") == "AccessDenied"
    assert one.public("closed", "open", "foreign") == ["open"]
    one.through("all").put_object_acl("foreign", ACL="public-read")
    assert one.public("foreign") == ["foreign"]


def errno_of(call: Callable[..., Any], *args: Any) -> int | None:
    try:
        call(*args)
    except OSError as error:
        return error.errno
    return None


def check_a_mount_cannot_touch_settings(one: Bucket, two: Bucket, home: Path) -> None:
    one.put_bucket_acl(ACL="public-read")
    one.put_bucket_tagging(Tagging=tagged("kept"))
    one.publish()
    one.allow_origin("*")
    one.expire()
    settings = one.settings()

    assert os.listxattr(home) == []
    for name in "user.s3", "trusted.s3.policy", "trusted.s3.cors", "trusted.s3.lifecycle":
        assert errno_of(os.setxattr, home, name, b"") == errno.EPERM, name
        assert errno_of(os.removexattr, home, name) == errno.EPERM, name
    assert two.settings() == settings


def check_a_files_attribute_carries_no_acl(one: Bucket, two: Bucket, home: Path) -> None:
    one.put_object("open", Body=b"the same", ACL="public-read", ContentType="a/b")
    one.put_object("closed", Body=b"the same")
    os.setxattr(home / "closed", "user.s3", os.getxattr(home / "open", "user.s3"))
    assert two.head_object("closed")["ContentType"] == "a/b"
    assert one.public("open", "closed") == ["open"]


def publishing_errors(bucket: Bucket, key: str) -> dict[str, str | None]:
    """The outcome of each way to store a public object. A copy reads the object `source`."""
    public = {"ACL": "public-read"}
    form = bucket.s3.generate_presigned_post(
        bucket.name, key, {"acl": "public-read"}, [{"acl": "public-read"}]
    )
    posted = post(bucket, form["fields"], b"x").status
    return {
        "put": code(bucket.put_object, key, **public),
        "copy": code(bucket.copy_object, key, CopySource=f"{bucket.name}/source", **public),
        "multipart": code(in_parts, bucket, key, **public),
        "form": {204: None, 403: "AccessDenied"}[posted],
    }


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def check_a_closed_directory_refuses_public_read(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("source", "closed/inner/old")
    (home / "closed").chmod(0o750)
    errors = publishing_errors(one, "closed/inner/new")
    assert set(errors.values()) == {"AccessDenied"}, errors
    assert code(two.put_object_acl, "closed/inner/old", ACL="public-read") == "AccessDenied"
    assert one.keys() == ["closed/inner/old", "source"] and mode(home / "closed") == 0o750

    # A refused request must not take effect later either.
    (home / "closed").chmod(0o755)
    assert one.public("closed/inner/old") == []
    assert set(publishing_errors(one, "closed/inner/new").values()) == {None}
    assert one.public("closed/inner/new") == ["closed/inner/new"]


def check_a_closed_bucket_refuses_public_read(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("source")
    home.chmod(0o750)
    assert code(one.put_bucket_acl, ACL="public-read") == "AccessDenied"
    assert code(two.publish) == "AccessDenied"
    errors = publishing_errors(one, "new")
    assert set(errors.values()) == {"AccessDenied"}, errors
    assert one.settings() == {} and mode(home) == 0o750


def check_a_default_acl_refuses_public_read(one: Bucket, two: Bucket, home: Path) -> None:
    admin("volume", "acls", MOUNT)
    one.fill("source")
    succeed("setfacl", "-d", "-m", "o::-", home)
    for key in "new", "below/new":
        errors = publishing_errors(one, key)
        assert set(errors.values()) == {"AccessDenied"}, (key, errors)
    assert one.keys() == ["source"]

    succeed("setfacl", "-d", "-m", "o::-", MOUNT)
    try:
        assert (
            code(Bucket("never-public", one.s3).create_bucket, ACL="public-read") == "AccessDenied"
        )
    finally:
        succeed("setfacl", "-k", MOUNT)


def check_each_form_field_gets_the_filename(one: Bucket, two: Bucket, home: Path) -> None:
    fields = {
        "Content-Disposition": 'attachment; filename="${filename}"',
        "x-amz-meta-names": "${filename} and ${filename}",
    }
    rules = [["starts-with", f"${name}", ""] for name in fields]
    form = one.s3.generate_presigned_post(one.name, "up/${filename}", fields, rules)
    assert post(one, form["fields"], b"x").status == 204
    head = two.head_object("up/cat.png")
    assert head["ContentDisposition"] == 'attachment; filename="cat.png"'
    assert head["Metadata"] == {"names": "cat.png and cat.png"}


run(globals(), "user")
