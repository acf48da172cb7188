"""What copies, undo and restored volumes do with bucket settings and object ACLs."""

import shutil
from pathlib import Path
from typing import Any

from harness import MOOSENG, MOUNT, Bucket, admin, run, succeed, tagged

OWNER = 1000
EVERYTHING = ["acl", "cors", "lifecycle", "policy", "tags"]


def configure(bucket: Bucket) -> dict[str, Any]:
    """Give the bucket every setting, and the objects `plain`, `open` and `hidden`."""
    bucket.fill("plain")
    bucket.fill("open", ACL="public-read")
    bucket.put_bucket_acl(ACL="public-read")
    bucket.fill("hidden", ACL="private")
    bucket.publish("docs/")
    bucket.allow_origin("https://old.example.com")
    bucket.expire("tmp/")
    bucket.put_bucket_tagging(Tagging=tagged("old"))
    settings = bucket.settings()
    assert sorted(settings) == EVERYTHING
    return settings


def public(bucket: Bucket) -> list[str]:
    return bucket.public("", "plain", "open", "hidden")


def snapshot(home: Path) -> str:
    """Take a snapshot, and return its name."""
    admin("snapshot", "create", MOUNT, home.name)
    return home.name


def undo(path: Path, *flags: str, uid: int = 0) -> str:
    """The output, without the name of the bucket, which may have the words that a check seeks."""
    output = succeed(MOOSENG, "undo", path, *flags, uid=uid)
    return output.replace(path.relative_to(MOUNT).parts[0], "BUCKET")


def copy_off_site(volume: Path) -> list[str]:
    """Send a copy of the volume. The returned command restores it, and needs a target."""
    Path("store").mkdir()
    admin("key", "store.key")
    admin("export", "create", "sender", "--volume", volume, "--send")
    succeed(MOOSENG, "send", "sender.credential", "store", "--key", "store.key")
    return [MOOSENG, "receive", "store", "--key", "store.key", "--overwrite"]


def check_copies_carry_no_settings(one: Bucket, two: Bucket, home: Path) -> None:
    admin("volume", "create", home, "--owner", f"{OWNER}:{OWNER}")
    configure(one)
    # `import` takes no source in the same cluster.
    succeed("cp", "-a", home, "outside")
    copiers: dict[str, list[Any]] = {
        "cp": ["cp", "-aT", home],
        "rsync": ["rsync", "-aX", f"{home}/"],
        "import": [MOOSENG, "import", "--plain", "--force", "--state", "state", "outside"],
        "receive": copy_off_site(home),
    }
    cloners = {"clone": [MOOSENG, "clone", home], "volume": [MOOSENG, "volume", "clone", home]}
    for name, command in (copiers | cloners).items():
        new = Bucket(f"new-by-{name}", two.s3)
        succeed(*command, MOUNT / new.name)
        assert new.keys() == ["hidden", "open", "plain"], name
        assert public(new) == [] and not {"acl", "policy", "lifecycle"} & set(new.settings()), name

    for name, command in copiers.items():
        live = Bucket(f"live-for-{name}", two.s3)
        live.create_bucket()
        live.publish("own/")
        live.allow_origin("https://own.example.com")
        live.expire("own/")
        live.put_bucket_tagging(Tagging=tagged("own"))
        settings = live.settings()
        succeed(*command, MOUNT / live.name)
        assert live.keys() == ["hidden", "open", "plain"], name
        assert public(live) == [] and live.settings() == settings, (name, live.settings())

    # An earlier copy of the same directory must not bring its settings back either.
    one.put_object_acl("plain", ACL="private")
    assert "public S3 bucket" in succeed("sh", "-c", '"$@" 2>&1', "-", *copiers["receive"], home)
    assert one.public("plain") == []
    one.put_bucket_acl(ACL="private")
    one.put_object_acl("open", ACL="private")
    one.delete_bucket_policy()
    one.delete_bucket_lifecycle()
    succeed(*copiers["receive"], home)
    assert public(one) == [] and sorted(one.settings()) == ["cors", "tags"]


def check_a_copied_file_is_private(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("open", ACL="public-read")
    succeed("cp", "-a", home / "open", home / "cp")
    succeed("rsync", "-aX", home / "open", home / "rsync")
    succeed(MOOSENG, "clone", home / "open", home / "clone")
    assert one.public("open", "cp", "rsync", "clone") == ["open"]


def check_undo_by_another_user_publishes_nothing(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("open", ACL="public-read")
    home.chmod(0o777)
    one.delete_object("open")
    assert "S3 settings not restored" in undo(home / "open", uid=OWNER + 1)
    assert two.read("open") == b"open" and one.public("open") == []


def check_undo_revives_no_removed_setting(one: Bucket, two: Bucket, home: Path) -> None:
    configure(one)
    before = snapshot(home)
    one.put_bucket_acl(ACL="private")
    one.delete_bucket_policy()
    one.delete_bucket_lifecycle()
    one.allow_origin("https://new.example.com")
    one.put_bucket_tagging(Tagging=tagged("new"))
    settings = one.settings()

    for uid, flags in (0, []), (OWNER, []), (0, ["--all"]), (0, ["--delete"]):
        one.delete_object("plain")
        one.fill("docs/later")
        undo(home, "--to", before, *flags, uid=uid)
        assert two.read("plain") == b"plain"
        assert two.settings() == settings, (uid, flags, two.settings())
        assert one.public("", "plain", "docs/later") == []


def check_undo_removes_no_newer_setting(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("old")
    before = snapshot(home)
    settings = configure(one)
    one.delete_object("old")
    undo(home, "--to", before, "--delete")
    assert two.keys() == ["old"] and two.settings() == settings


def check_undo_keeps_only_common_acls(one: Bucket, two: Bucket, home: Path) -> None:
    keys = ["both", "earlier", "later", "withdrawn", "missing"]
    one.fill("both", "earlier", "withdrawn", "missing", ACL="public-read")
    one.fill("later")
    before = snapshot(home)
    one.put_object("both", Body=b"changed", ACL="public-read")
    one.put_object("earlier", Body=b"changed")
    one.put_object("later", Body=b"changed", ACL="public-read")
    one.put_object_acl("withdrawn", ACL="private")
    one.delete_object("missing")

    output = undo(home, "--to", before)
    assert [two.read(key).decode() for key in keys] == keys
    assert one.public(*keys) == ["both"], one.public(*keys)
    assert "public" in output, output


def check_undo_keeps_an_object_private(one: Bucket, two: Bucket, home: Path) -> None:
    one.put_bucket_acl(ACL="public-read")
    keys = ["plain", "withdrawn", "replaced"]
    one.fill(*keys)
    before = snapshot(home)
    one.put_object_acl("withdrawn", ACL="private")
    one.put_object("replaced", Body=b"changed", ACL="private")

    undo(home, "--to", before)
    assert two.read("replaced") == b"replaced"
    assert one.public(*keys) == ["plain"], one.public(*keys)


def check_no_restore_reopens_a_private_key(one: Bucket, two: Bucket, home: Path) -> None:
    one.put_bucket_acl(ACL="public-read")
    keys = ["plain", "dir/withdrawn", "replaced", "deleted"]
    one.fill(*keys)
    before = snapshot(home)
    old = home / ".snapshots" / before
    succeed("tar", "--xattrs", "-C", old, "-cf", "old.tar", ".")
    restores: list[list[Any]] = [
        ["cp", "-aT", old, home],
        ["rsync", "-aXI", f"{old}/", home],
        ["tar", "--xattrs", "-C", home, "-xf", "old.tar"],
        ["sh", "-c", 'rm -r "$1/dir" && tar -C "$1" -xf old.tar', "-", home],
        [MOOSENG, "undo", home, "--to", before],
    ]
    for restore in restores:
        one.fill(*keys)
        assert one.public(*keys) == keys
        one.put_object_acl("dir/withdrawn", ACL="private")
        one.put_object("replaced", Body=b"changed", ACL="private")
        one.put_object_acl("deleted", ACL="private")
        one.delete_object("deleted")

        succeed(*restore)
        assert [two.read(key).decode() for key in keys] == keys, restore
        assert one.public(*keys) == ["plain"], (restore, one.public(*keys))

    one.put_object_acl("deleted", ACL="public-read")
    assert one.public(*keys) == ["plain", "deleted"]


def check_a_bucket_of_a_snapshot_is_private(one: Bucket, two: Bucket, home: Path) -> None:
    settings = configure(one)
    before = snapshot(home)
    for uid in 0, OWNER:
        shutil.rmtree(home)
        output = undo(home, "--to", before, uid=uid)
        assert two.keys() == ["hidden", "open", "plain"] and public(one) == []
        assert two.settings() == {name: settings[name] for name in ("cors", "tags")}, two.settings()
        assert all(word in output for word in ("public", "policy", "lifecycle")), output


def assert_is_back(bucket: Bucket, settings: dict[str, Any], output: str) -> None:
    """The bucket is as `configure` has left it, and the output warns of that."""
    assert bucket.settings() == settings, bucket.settings()
    assert public(bucket) == ["", "plain", "open"]
    assert "public" in output, output
    bucket.put_bucket_acl(ACL="private")
    assert public(bucket) == ["open"]
    bucket.put_bucket_acl(ACL="public-read")


def check_the_trash_returns_all_settings(one: Bucket, two: Bucket, home: Path) -> None:
    settings = configure(one)
    for uid in 0, OWNER:
        shutil.rmtree(home)
        assert_is_back(two, settings, undo(home, uid=uid))


def check_a_restored_volume_has_all_settings(one: Bucket, two: Bucket, home: Path) -> None:
    admin("volume", "create", home, "--owner", f"{OWNER}:{OWNER}")
    settings = configure(one)
    admin("volume", "remove", "--recursive", home)
    assert_is_back(two, settings, succeed(MOOSENG, "volume", "restore", home))


def check_the_trash_returns_an_objects_acl(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("open", ACL="public-read")
    one.fill("plain")
    for uid in 0, OWNER:
        for key in "open", "plain":
            one.delete_object(key)
            output = undo(home / key, uid=uid)
            assert ("public" in output) == (key == "open"), output
        assert public(one) == ["open"]


def check_undo_warns_of_a_public_bucket(one: Bucket, two: Bucket, home: Path) -> None:
    one.fill("dir/secret", "dir/kept")
    before = snapshot(home)
    for publish in one.publish, lambda: one.put_bucket_acl(ACL="public-read"):
        for flags in [], ["--to", before]:
            one.delete_object("dir/secret")
            publish()
            output = undo(home / "dir/secret", *flags, uid=OWNER)
            assert one.public("dir/secret") and "public" in output, (flags, output)
            one.delete_bucket_policy()


run(globals(), "user")
