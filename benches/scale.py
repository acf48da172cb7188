#!/usr/bin/env python3
"""Measures how a cluster grows.

`scale.py chart` runs many_servers.sh with 3 to 12 chunkservers, and draws the README's chart. It needs what that script needs.
`scale.py simulated PROGRAM` runs the large scenarios with that build of mooseng-sim, prints their figures, and fails unless
larger clusters keep up. It needs 16 GiB of memory.
"""
import os
import re
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
SERVERS, PORT_MB = [3, 6, 9, 12], 3
# The title and the colour of each line.
LINES = {"ports": ("all ports", "#9aa4ae"), "moosefs": ("MooseFS", "#e08a1e"), "1+1": ("MooseNG", "#0b5cad")}


def output(*command, **settings):
    return subprocess.run(command, env=os.environ | settings, check=True, text=True, stdout=subprocess.PIPE).stdout


def text(x, y, content, style='text-anchor="middle"'):
    return f'<text x="{x:.0f}" y="{y:.0f}" {style}>{content}</text>'


def panel(left, what, rates):
    most = rates["ports", what, SERVERS[-1]]
    x, y = (lambda servers: left + servers * 320 / SERVERS[-1]), (lambda rate: 260 - rate * 160 / most)
    yield text(left, 86, f'<tspan font-weight="bold">{what}</tspan> (MB/s)', 'font-size="13"')
    for rate in (0, most / 3, most * 2 / 3, most):
        yield f'<path d="M{left} {y(rate):.0f}h320" stroke="#d0d7de"/>' + text(left - 14, y(rate) + 4, f"{rate:.0f}")
    yield from (text(x(servers), 278, servers) for servers in SERVERS)
    yield text(left + 160, 296, "chunkservers")
    for nth, (system, (title, colour)) in enumerate(LINES.items()):
        points = [(x(servers), y(rates[system, what, servers])) for servers in SERVERS]
        yield f'<path d="M{" ".join("%.0f %.0f" % point for point in points)}" fill="none" stroke="{colour}" stroke-width="2"/>'
        yield from (f'<circle cx="%.0f" cy="%.0f" r="3" fill="{colour}"/>' % point for point in points)
        yield text(left + 8, 116 + nth * 15, title, f'fill="{colour}" font-weight="bold"')


def chart():
    rates = {}
    for servers in SERVERS:
        found = output(HERE / "many_servers.sh", "1+1", "moosefs", SERVERS=str(servers), STREAMS=str(servers))
        print(found, end="", flush=True)
        for system, what, rate in re.findall(r"(\S+) +\d+ streams (\w+) +([\d.]+)", found):
            rates[system, what, servers] = float(rate)
        rates["ports", "read", servers], rates["ports", "written", servers] = servers * PORT_MB, servers * PORT_MB / 2
    (HERE.parent / "docs/pictures/servers.svg").write_text("\n".join([
        '<svg xmlns="http://www.w3.org/2000/svg" width="800" height="310" viewBox="0 0 800 310" '
        'font-family="Helvetica, Arial, sans-serif" font-size="12" fill="#1f2328">',
        '<rect x="0.5" y="0.5" width="799" height="309" rx="8" fill="#fff" stroke="#d0d7de"/>',
        text(20, 28, "One mount, with one stream for each chunkserver and two copies", 'font-size="15" font-weight="bold"'),
        text(20, 47, "Real daemons on one machine. Each chunkserver has a port of 24 Mbit/s. Points are medians.", 'fill="#57606a"'),
        *panel(50, "written", rates), *panel(450, "read", rates), "</svg>\n",
    ]))


def figures(program, scenario, seeds):
    """The values of each figure, one for each seed."""
    found = {}
    for seed in seeds:
        for name, value in re.findall(r" figure (.*): (\d+)", output(program, "run", scenario, "--seed", str(seed))):
            found.setdefault(name, []).append(int(value))
    for name, values in found.items():
        print(f"{scenario}: {name}:", *values, flush=True)
    return found


def simulated(program):
    figures(program, "twelve_servers", range(1, 5))
    streams, upkeep = (figures(program, name, range(1, 5)) for name in ("scaled_streams", "scaled_upkeep"))
    figures(program, "scaled_election", (1, 2))
    behind = [name for name, values in streams.items() if "ports" in name and min(values) < 0.8 * values[0]]
    behind += [name for name, values in upkeep.items() if name.startswith("ms") and values != sorted(set(values), reverse=True)]
    if behind:
        sys.exit(f"larger clusters fall behind in: {', '.join(behind)}")


match sys.argv[1:]:
    case ["chart"]:
        chart()
    case ["simulated", program]:
        simulated(program)
    case _:
        sys.exit("name `chart`, or `simulated` and the path of mooseng-sim")
