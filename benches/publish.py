"""`publish.py RESULTS` turns the results of measure.py into the tables of the page of benchmarks, and into the chart.

A quick run leaves the docs alone: its page and its chart go beside RESULTS.
"""
import json
import re
import statistics
import sys
import textwrap
from pathlib import Path

DOCS = Path(__file__).resolve().parent.parent / "docs"
PAGE, CHART = DOCS / "reference/benchmarks.md", DOCS / "pictures/benchmarks.svg"
BEGIN, END = "<!-- benches/all.sh begins -->", "<!-- benches/all.sh ends -->"

# The title and the colour of each system.
SYSTEMS = {
    "mooseng": ("MooseNG", "#0b5cad"),
    "tls": ("MooseNG, TLS", "#6cb0ee"),
    "moosefs": ("MooseFS", "#e08a1e"),
    "passthrough": ("passthrough", "#9aa4ae"),
}
# The title and the unit of each row, the name of its values, and whether the chart shows it.
ONE_MOUNT = [
    ("write one stream, fsync", "MB/s", "sequential write + one fsync [MB/s]", True),
    ("read one stream, cold", "MB/s", "sequential read, cold [MB/s]", True),
    ("write two streams, fsync", "MB/s", "two streams written [MB/s]", False),
    ("read two streams, cold", "MB/s", "two streams read [MB/s]", False),
    ("random reads, cold", "IOPS", "random 4 KiB read, cold, 1 thread [IOPS]", True),
    ("random writes, fsync each", "IOPS", "random 4 KiB overwrite, fsync each [IOPS]", True),
    ("create small files", "files/s", "small files created [1/s]", True),
    ("read small files, cold", "files/s", "small files read [1/s]", True),
    ("stat, cold", "files/s", "small files stat [1/s]", False),
    ("list, cold", "files/s", "data set: list, cold [1/s]", False),
    ("read shuffled files, cold", "files/s", "data set: read shuffled, cold [1/s]", False),
    ("read shuffled files again", "files/s", "data set: read shuffled, again [1/s]", False),
    ("add files to a cold directory", "files/s", "data set: add files, cold [1/s]", False),
    ("buffered random records, cold", "records/s", "data set: buffered records, cold [1/s]", False),
    ("tar -x", "files/s", "source tree: tar -x [files/s]", True),
    ("grep -r, cold", "files/s", "source tree: grep -r, cold [files/s]", True),
    ("rsync -a", "files/s", "source tree: rsync -a [files/s]", False),
]
TWO_MOUNTS = [
    ("write one file", "MB/s", "two mounts write one file [MB/s]", False),
    ("append to one file", "records/s", "both append to one file, 4 threads [1/s]", False),
    ("create in one directory", "files/s", "both create in one directory, 4 threads [1/s]", False),
    ("create empty files there", "files/s", "shared names: create, 4 threads [1/s]", False),
    ("stat the other mount's files", "files/s", "shared names: stat, 4 threads [1/s]", False),
    ("remove the other mount's files", "files/s", "shared names: remove, 4 threads [1/s]", False),
    ("hand files back and forth", "files/s", "files handed back and forth [1/s]", False),
]
FAILED = "failed"


def values(results, system, name):
    """The value of each round, or none at all if a round lacks it: a median of the others would hide the failure."""
    found = [one[system].get(name) for one in results["rounds"]]
    return [] if None in found else found


def median(found):
    return f"{statistics.median(found):,.0f}" if found else FAILED


def errors(results, system, unit):
    """The sum of all rounds, because a median would hide rare errors."""
    rounds = [[value for name, value in one[system].items() if name.endswith(f"[{unit}]")] for one in results["rounds"]]
    if not all(rounds) or len(set(map(len, rounds))) > 1:
        return FAILED
    count, attempts = map(sum, zip(*sum(rounds, [])))
    return f"{count:,}/{attempts:,}"


def table(results, heading, rows, systems, counts=()):
    lines = [[heading, "unit", *(SYSTEMS[system][0] for system in systems)]]
    for title, unit, name, _ in rows:
        lines.append([title, unit, *(median(values(results, system, name)) for system in systems)])
    for title, unit in counts:
        lines.append([title, f"{unit}/all", *(errors(results, system, unit) for system in systems)])
    lines = [f"| {' | '.join(line)} |" for line in lines]
    lines.insert(1, "|---|---|" + "---:|" * len(systems))
    return "\n".join(lines)


def rounds(results):
    count = len(results["rounds"])
    return f"{count} round{'s' * (count != 1)}"


def section(results):
    conditions = (
        "These are the medians of {count} of `benches/all.sh{flag}` with MooseNG {mooseng}, MooseFS {moosefs} and libfuse "
        "{libfuse}. The machine has {cores} cores ({processor}), {memory_gib} GiB of memory, {disk} and Linux {linux}. A round "
        "has streams of {sizes[size-mib]} MiB in all, {sizes[accesses]:,} random accesses and {sizes[files]:,} small files of "
        "4 KiB, and a source tree of {sizes[tree-files]:,} files."
    ).format(count=rounds(results), flag=" --quick" * results["quick"], **results)
    parts = [
        "![Bars for the main rows of the first table](../pictures/benchmarks.svg)",
        textwrap.fill(conditions, 120),
        table(results, "one mount", ONE_MOUNT, list(SYSTEMS)),
        table(results, "two mounts", TWO_MOUNTS, list(SYSTEMS)[:3], [("looks", "stale"), ("appended records", "lost")]),
    ]
    return "\n\n".join([BEGIN, *parts, END])


WIDTH, MARGIN, PANEL_HEIGHT, LABEL, BAR, STEP = 800, 20, 108, 100, 215, 18


def text(x, y, content, style=""):
    return f'<text x="{x:.0f}" y="{y}" {style}>{content}</text>'


def panel(results, row, left, top):
    """One bar for each system. Each panel has its own scale, which begins at zero."""
    title, unit, name, _ = row
    found = {system: values(results, system, name) for system in SYSTEMS}
    scale = BAR / max(sum(found.values(), []), default=1)
    yield text(left, top, f'<tspan font-weight="bold">{title}</tspan> ({unit})', 'font-size="13"')
    for number, (system, (label, colour)) in enumerate(SYSTEMS.items()):
        x, y, own = left + LABEL, top + 9 + number * STEP, found[system] or [0]
        least, middle, most = (scale * pick(own) for pick in (min, statistics.median, max))
        yield text(x - 6, y + 11, label, 'text-anchor="end"')
        yield f'<rect x="{x}" y="{y}" width="{middle:.1f}" height="14" fill="{colour}"/>'
        yield f'<path d="M{x + least:.1f} {y + 7}H{x + most:.1f}" stroke="#1f2328"/>'
        yield text(x + most + 5, y + 11, median(found[system]))


def chart(results):
    rows = [row for row in ONE_MOUNT if row[3]]
    height = 76 + PANEL_HEIGHT * ((len(rows) + 1) // 2)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" '
        'font-family="Helvetica, Arial, sans-serif" font-size="12" fill="#1f2328">',
        # With a background of its own the chart reads the same on light and dark pages.
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="8" fill="#fff" stroke="#d0d7de"/>',
        text(MARGIN, 28, f"All daemons on one machine with {results['cores']} cores. Longer is faster.", 'font-size="15" font-weight="bold"'),
        text(MARGIN, 47, f"Bars are medians of {rounds(results)}, and lines their range. MooseFS {results['moosefs']} does not "
             "sync its disks by default.", 'fill="#57606a"'),
    ]
    for number, row in enumerate(rows):
        parts += panel(results, row, MARGIN + number % 2 * (WIDTH // 2 - MARGIN // 2), 80 + number // 2 * PANEL_HEIGHT)
    return "\n".join([*parts, "</svg>\n"])


def main(path):
    results = json.loads(path.read_text())
    tables = section(results)
    page, count = re.subn(f"{re.escape(BEGIN)}.*{re.escape(END)}", lambda _: tables, PAGE.read_text(), flags=re.S)
    if count != 1:
        sys.exit(f"{PAGE} lacks the lines {BEGIN} and {END}")
    for target, content in (PAGE, page), (CHART, chart(results)):
        target = path.with_name(target.name) if results["quick"] else target
        target.write_text(content)
        print(f"wrote {target.resolve()}")
    print(tables)
    if FAILED in tables:
        sys.exit("a measurement has failed")


main(Path(sys.argv[1]))
