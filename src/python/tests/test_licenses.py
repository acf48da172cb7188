"""The wheel ships its own licence, and the notices of the code that it links."""

import os
from email import message_from_string
from pathlib import Path
from zipfile import ZipFile

import pytest


@pytest.fixture(scope="module")
def licenses() -> dict[str, str]:
    """The text of each licence file that the wheel's metadata names."""
    with ZipFile(os.environ["MOOSENG_WHEEL"]) as wheel:
        (metadata,) = (name for name in wheel.namelist() if name.endswith(".dist-info/METADATA"))
        names = message_from_string(wheel.read(metadata).decode()).get_all("License-File", [])
        directory = Path(metadata).with_name("licenses")
        return {Path(name).name: wheel.read(f"{directory}/{name}").decode() for name in names}


def test_the_wheel_has_the_licence_of_mooseng(licenses: dict[str, str]) -> None:
    assert licenses["LICENSE.txt"] == (Path(__file__).parents[3] / "docs/LICENSE.txt").read_text()


def test_the_notices_cover_crates_and_bundled_c_code(licenses: dict[str, str]) -> None:
    notices = licenses["THIRD-PARTY.txt"]
    for holder in ["PyO3 Project", "Tokio Contributors", "The OpenSSL Project"]:
        assert holder in notices
    assert "--- aws-lc/third_party/fiat/LICENSE of aws-lc-sys " in notices


def test_the_notices_leave_out_crates_that_are_not_linked(licenses: dict[str, str]) -> None:
    for crate in ["madsim", "proptest", "s3s"]:
        assert f"Crate: {crate} " not in licenses["THIRD-PARTY.txt"]
