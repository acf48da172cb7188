"""The examples of the guide, as a user without root, a compiler or /dev/fuse."""

import importlib.util
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import Cluster, Export

PAGE = Path(__file__).parents[3] / "docs/guide/python.md"
# Each example with the output that follows it.
EXAMPLES = re.findall(r"```python\n(.*?)```\n\n```\n(.*?)```", PAGE.read_text(), re.DOTALL)
USER = 65534

pytestmark = pytest.mark.skipif(os.getuid() != 0, reason="only root can become another user")


@pytest.fixture
def home(cluster: Cluster, export: Export) -> Iterator[Path]:
    """A directory of the user with the credential, in which the user cannot rewrite that."""
    with tempfile.TemporaryDirectory(dir=cluster.work) as name:
        home = Path(name)
        shutil.copy(export.credential, home / "data.credential")
        (home / "own").mkdir()
        for path in home / "data.credential", home / "own", export.mount:
            os.chown(path, USER, USER)
        home.chmod(0o755)
        yield home


def run(home: Path, *command: str | Path) -> str:
    hide = "mount --bind /dev/null /dev/fuse && exec setpriv $0 env -i $@"
    user = f"--reuid {USER} --regid {USER} --clear-groups"
    variables = ["PATH=/none", f"HOME={home}/own", "MOOSENG_CREDENTIAL=data.credential"]
    whole = ["unshare", "--mount", "sh", "-c", hide, user, *variables, *command]
    return subprocess.run(whole, cwd=home, check=True, stdout=subprocess.PIPE, text=True).stdout


@pytest.fixture(autouse=True)
def user_has_python(home: Path) -> None:
    try:
        run(home, sys.executable, "-c", "pass")
    except subprocess.CalledProcessError:
        pytest.skip(f"another user cannot run {sys.executable}")


def test_the_wheel_installs_in_a_fresh_environment(home: Path) -> None:
    wheel = shutil.copy(os.environ["MOOSENG_WHEEL"], home)
    run(home, sys.executable, "-m", "venv", "own/fresh")
    run(home, "own/fresh/bin/pip", "install", "--no-index", wheel)
    program, output = EXAMPLES[0]
    (home / "first.py").write_text(program)
    assert run(home, "own/fresh/bin/python", "first.py") == output


def test_the_examples_print_what_the_page_shows(
    home: Path, cluster: Cluster, export: Export
) -> None:
    assert len(EXAMPLES) == PAGE.read_text().count("```python")
    for program, output in EXAMPLES:
        if "torch" in program and not importlib.util.find_spec("torch"):
            pytest.skip("the last examples need PyTorch")
        for snapshot in re.findall(r"\.snapshots/([\w-]+)", program):
            cluster.admin("snapshot", "create", f"/{export.name}", snapshot)
        (home / "example.py").write_text(program)
        assert run(home, sys.executable, "example.py") == output
