"""Signal handlers that raise or use a file while the cluster is slow, and killed programs."""

import signal
import subprocess
import time

import pytest
from conftest import Cluster, Export, output_of, start


def hear(process: subprocess.Popen[str], line: str) -> None:
    assert process.stdout and process.stdout.readline() == line + "\n"


def go_on(process: subprocess.Popen[str]) -> None:
    assert process.stdin
    print(file=process.stdin, flush=True)


@pytest.mark.parametrize("leases", [False, True])
def test_flushed_lines_outlast_the_program(urls: Export, leases: bool) -> None:
    program = f"""file = fsspec.open("mooseng://log", "a", leases={leases}).open()
print("line", file=file, flush=True)
{"import time; time.sleep(1)" if leases else ""}
os.kill(os.getpid(), signal.SIGKILL)"""
    start(program).communicate()
    assert (urls.mount / "log").read_text() == "line\n"


# It writes until a call waits for the stopped cluster, and the handler then runs inside that call.
WRITER = """import itertools
def handle(*_):
    print("handling")
    {handler}
signal.signal(signal.SIGUSR1, handle)
file = fs.open("f", "{mode}")
print("open"), input()
try:
    for n in itertools.count():
        file.write(b"%7d\\n" % n * {repeats})
        {flush}
except (KeyboardInterrupt, ValueError):
    file.close()
print(n)"""


@pytest.mark.parametrize("mode", ["wb", "ab"])
@pytest.mark.parametrize("flush", ["file.flush()", "pass"])
@pytest.mark.parametrize("handler", ["raise KeyboardInterrupt", "file.close()", "fs.files.close()"])
def test_a_handler_inside_a_waiting_write(
    cluster: Cluster, urls: Export, mode: str, flush: str, handler: str
) -> None:
    repeats = 20_000
    writer = start(WRITER.format(**locals()))
    hear(writer, "open")
    with cluster.stopped():
        go_on(writer)
        time.sleep(0.7)
        writer.send_signal(signal.SIGUSR1)
        hear(writer, "handling")
    last = int(output_of(writer))

    with open(urls.mount / "f", "rb") as file:
        for n in range(last):
            assert file.read(8 * repeats) == b"%7d\n" % n * repeats, n
        assert file.read() in (b"", b"%7d\n" % last * repeats)


def test_a_handler_closes_the_file_of_a_waiting_read(cluster: Cluster, urls: Export) -> None:
    (urls.mount / "f").write_bytes(bytes(20 << 20))
    reader = start("""def handle(*_):
    print("handling")
    file.close()
    fs.pipe("checkpoint", b"saved")
    raise SystemExit
signal.signal(signal.SIGUSR1, handle)
file = fs.open("f")
print("open"), input()
file.read()""")
    hear(reader, "open")
    with cluster.stopped():
        go_on(reader)
        time.sleep(0.3)
        reader.send_signal(signal.SIGUSR1)
        hear(reader, "handling")
    output_of(reader)
    assert (urls.mount / "checkpoint").read_bytes() == b"saved"


@pytest.mark.parametrize("handler", ["exit()", "file.close(), os._exit(0)"])
def test_an_exit_finishes_an_interrupted_close(
    cluster: Cluster, urls: Export, handler: str
) -> None:
    writer = start(f"""signal.signal(signal.SIGUSR1, lambda *_: (print("handling"), {handler}))
with fs.open("f", "wb") as file:
    file.write(b"last words")
    print("open"), input()""")
    hear(writer, "open")
    with cluster.stopped():
        go_on(writer)
        time.sleep(0.3)
        writer.send_signal(signal.SIGUSR1)
        hear(writer, "handling")
        time.sleep(0.1)
    output_of(writer)
    assert (urls.mount / "f").read_bytes() == b"last words"
