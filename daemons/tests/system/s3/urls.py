"""Two tenants with buckets of the same name, and the commands that show and release public URLs.

The checks get the buckets of the tenant blue. Red is the first export of one gateway, and the last
of the other.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from harness import (
    MOOSENG,
    MOUNT,
    OWN,
    OWN_PORT,
    PORT,
    SECURE,
    Bucket,
    admin,
    client_of,
    code,
    execute,
    own_gateway,
    raw,
    run,
    succeed,
    together,
    until,
)

RED = MOUNT.with_name("red")
PORTS = PORT, PORT + 1
WAYS_TO_PUBLISH: dict[str, Callable[[Bucket], Any]] = {
    "bucket-acl": lambda it: it.put_bucket_acl(ACL="public-read"),
    "policy": lambda it: it.publish(),
    "object-acl": lambda it: it.put_object_acl("page", ACL="public-read"),
    "put": lambda it: it.put_object("page", Body=it.read("page"), ACL="public-read"),
}


def tenants(name: str) -> tuple[Bucket, Bucket]:
    """Blue's and red's private buckets of this name. The object `page` names its tenant."""
    blue, red = Bucket(name, client_of("user")), Bucket(name, client_of("red", SECURE))
    for bucket, text in (blue, b"blue"), (red, b"red"):
        bucket.create_bucket()
        bucket.put_object("page", Body=text)
    return blue, red


def page(name: str, port: int) -> bytes | None:
    """The object `page` of a bucket, if a gateway serves it to anonymous clients."""
    status, body = raw("GET", f"/{name}/page", port=port)
    assert status in (200, 403, 404), body
    return body if status == 200 else None


def served(name: str) -> bytes | None:
    """The public page, on which the gateways must agree."""
    pages = {page(name, port) for port in PORTS}
    assert len(pages) == 1, f"the gateways serve {pages}"
    return pages.pop()


def assert_cannot_publish(bucket: Bucket) -> None:
    errors = {way: code(publish, bucket) for way, publish in WAYS_TO_PUBLISH.items()}
    assert set(errors.values()) == {"BucketAlreadyExists"}, errors
    assert bucket.settings() == {}


def check_the_first_publisher_keeps_the_url(one: Bucket, two: Bucket, home: Path) -> None:
    for way, publish in WAYS_TO_PUBLISH.items():
        blue, red = tenants(f"first-by-{way}")
        publish(blue)
        assert_cannot_publish(red)
        assert served(blue.name) == b"blue" and red.read("page") == b"red"

    site = Bucket("created-public", one.s3)
    site.create_bucket(ACL="public-read")
    assert code(site.through("red").create_bucket, ACL="public-read") == "BucketAlreadyExists"
    # The URL belongs to the volume, and not to one of its exports.
    site.through("all").publish()


def check_one_of_two_publishers_wins(one: Bucket, two: Bucket, home: Path) -> None:
    for turn in range(10):
        blue, red = tenants(f"raced-{turn}")
        errors = together(partial(code, blue.publish), partial(code, red.publish))
        assert set(errors) == {None, "BucketAlreadyExists"}, errors
        assert served(blue.name) == (b"red" if errors[0] else b"blue")


def check_a_url_outlasts_its_bucket(one: Bucket, two: Bucket, home: Path) -> None:
    blue, red = tenants(one.name)
    blue.publish()
    blue.delete_bucket_policy()
    assert_cannot_publish(red)
    blue.delete_object("page")
    blue.delete_bucket()
    assert_cannot_publish(red)
    assert served(blue.name) is None

    tenants(one.name)
    blue.publish()
    assert served(blue.name) == b"blue"


def check_a_rename_takes_no_url_over(one: Bucket, two: Bucket, home: Path) -> None:
    one.put_object("page", Body=b"blue")
    one.publish()
    _, red = tenants("renamed-by-red")
    red.put_bucket_acl(ACL="public-read")
    (RED / red.name).rename(RED / one.name)
    assert served(one.name) == b"blue"
    home.rename(MOUNT / "renamed-by-blue")
    assert served(one.name) is None


def check_a_new_gateway_knows_the_owner(one: Bucket, two: Bucket, home: Path) -> None:
    blue, red = tenants(one.name)
    blue.publish()
    for exports in ("red", "user"), ("user", "red"):
        with own_gateway(*(f"{it}.credential" for it in exports)):
            assert_cannot_publish(red.through("red", OWN))
            assert page(blue.name, OWN_PORT) == b"blue"


def check_a_new_export_takes_no_url_over(one: Bucket, two: Bucket, home: Path) -> None:
    buckets = {}
    for tenant in "early", "late":
        admin("volume", "create", f"/{tenant}")
        admin("export", "create", tenant, "--volume", f"/{tenant}", "--root")
        buckets[tenant] = Bucket("shop", client_of(tenant, OWN))
        with own_gateway(f"{tenant}.credential"):
            buckets[tenant].create_bucket(ACL="public-read")
            buckets[tenant].put_object("page", Body=tenant.encode())

    both = "late.credential", "early.credential"
    status, output = execute(MOOSENG, "s3", "serve", "--listen", f"127.0.0.1:{OWN_PORT}", *both)
    assert status == 1 and "shop: late.credential and early.credential" in output, output

    with own_gateway("early.credential"):
        buckets["early"].put_bucket_acl(ACL="private")
    succeed(MOOSENG, "s3", "release", "early.credential", "shop")
    with own_gateway(*both):
        assert page("shop", OWN_PORT) == b"late"
    # A gateway of its own does not let a tenant take the name, or block the joint gateway's start.
    with own_gateway("early.credential"):
        assert_cannot_publish(buckets["early"])


def check_a_released_url_is_free(one: Bucket, two: Bucket, home: Path) -> None:
    blue, red = tenants(one.name)
    release = [MOOSENG, "s3", "release", "user.credential", blue.name]
    blue.publish()
    assert execute(*release)[0] == 1
    blue.delete_bucket_policy()
    blue.put_bucket_acl(ACL="public-read")
    assert execute(*release)[0] == 1 and served(blue.name) == b"blue"
    blue.put_bucket_acl(ACL="private")

    execute(MOOSENG, "s3", "release", "red.credential", red.name)
    assert_cannot_publish(red)
    succeed(*release)
    # Gateways remember the owner of a URL for a moment.
    until("red may publish", lambda: not code(red.publish), 30)
    until("both gateways serve red", lambda: all(page(red.name, it) == b"red" for it in PORTS), 30)
    assert_cannot_publish(blue)


def check_operators_list_public_buckets(one: Bucket, two: Bucket, home: Path) -> None:
    blue = {name: tenants(f"listed-{name}")[0] for name in ("acl", "policy", "objects", "rule")}
    blue["acl"].put_bucket_acl(ACL="public-read")
    blue["policy"].publish()
    blue["objects"].fill("a", "deep/below/b", ACL="public-read")
    blue["rule"].expire()

    def listed(*flags: str) -> dict[tuple[str, str], dict[str, Any]]:
        """The fields that are set, by export and bucket."""
        fields = ["public_acl", "public_policy", "public_objects", "lifecycle", "owns_url"]
        return {
            (Path(row["credential"]).stem, row["bucket"]): {it: row[it] for it in fields if row[it]}
            for row in admin("s3", "buckets", "user.credential", "red.credential", *flags)
            if row["bucket"].startswith("listed-")
        }

    public = {
        ("user", "listed-acl"): {"public_acl": True, "owns_url": True},
        ("user", "listed-policy"): {"public_policy": True, "owns_url": True},
        ("user", "listed-objects"): {"public_objects": 2, "owns_url": True},
    }
    of_red: dict[tuple[str, str], Any] = {("red", it.name): {} for it in blue.values()}
    assert listed("--public") == public, listed("--public")
    assert listed() == {**public, **of_red, ("user", "listed-rule"): {"lifecycle": True}}, listed()


run(globals(), "user")
