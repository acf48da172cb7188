#!/usr/bin/env python3
"""Draws mechanical changes at random, and writes them as patches for `mooseng-sim changes`.

usage: sim/changes/draw.py SEED COUNT

Each area gets COUNT changes. Run it in the root of the sources, after `pip install tree-sitter tree-sitter-rust`.
A change of an operator may not compile: delete its patch.
"""
import difflib
import random
import sys
from collections import namedtuple
from pathlib import Path

import tree_sitter
import tree_sitter_rust

AREAS = {
    "history": "namespace/history/*.rs master/jobs/history.rs master/jobs/snapshots.rs",
    "usage": "namespace/usage.rs namespace/usage/*.rs master/jobs/usage.rs client/session/reserving.rs",
    "clones": "namespace/clones.rs client/ops/cloning.rs",
    "mover": "mover/*.rs namespace/chunks/moves.rs client/ops/moving.rs",
    "backups": "backup.rs master/admin/upkeep.rs master/node/restore.rs namespace/upkeep.rs",
    "log": "wal/mod.rs wal/record.rs wal/recover.rs wal/segments.rs wal/vote_file.rs raft/log.rs",
}
SWAPS = {"+": "-", "-": "+", "*": "/", "/": "*", "min": "max", "max": "min"}
STATEMENTS = {"call_expression", "try_expression", "await_expression", "assignment_expression", "compound_assignment_expr"}
ON = "crate::planted!(LABEL)"

# A change puts `before` and `after` around the text of a node.
Change = namedtuple("Change", "path function node about before after")


def swapped(node, part):
    """The change that replaces an operator or a method of this expression by its opposite."""
    old, text = part.text.decode(), node.text.decode()
    other = text[: part.start_byte - node.start_byte] + SWAPS[old] + text[part.end_byte - node.start_byte :]
    return f"`{old}` becomes `{SWAPS[old]}`", f"std::convert::identity(if {ON} {{ {other} }} else {{ ", " })"


def kinds(node):
    """The changes of one node. A condition asks for its label only where that makes a difference, so hunts skip other runs."""
    parent, operator = node.parent, node.child_by_field_name("operator")
    joined_by = parent.child_by_field_name("operator").type if parent.type == "binary_expression" else None
    is_tested = parent.type == "if_expression" and parent.child_by_field_name("condition") == node
    is_tested = is_tested and not node.type.startswith("let_")
    if is_tested or joined_by == "&&":
        yield "a condition always holds", "((", f") || {ON})"
    if is_tested or joined_by == "||":
        yield "a condition never holds", "((", f") && !{ON})"
    if node.type == "binary_expression" and operator.type in ("==", "!=", "<", "<=", ">", ">="):
        yield "a comparison is inverted", "((", f") != {ON})"
    if node.type == "binary_expression" and operator.type in SWAPS:
        yield swapped(node, operator)
    if node.type == "call_expression":
        method = node.child_by_field_name("function").child_by_field_name("field")
        if method and method.text.decode() in SWAPS:
            yield swapped(node, method)
    if node.type == "expression_statement" and node.children[0].type in STATEMENTS:
        yield "a statement is left out", f"if !{ON} {{ ", " }"


def changes(path, node=None, function=None):
    """All changes in the functions of a file, outer nodes first. Inner modules are tests."""
    node = node or tree_sitter.Parser(tree_sitter.Language(tree_sitter_rust.language())).parse(path.read_bytes()).root_node
    if node.type in ("mod_item", "const_item", "const_block") or b"const fn" in node.text[:30]:
        return
    if function:
        yield from (Change(path, function, node, *kind) for kind in kinds(node))
    if node.type == "function_item":
        function = node.child_by_field_name("name").text.decode()
    for child in node.named_children:
        yield from changes(path, child, function)


def in_area(area):
    return [change for glob in AREAS[area].split() for path in sorted(Path("src").glob(glob)) for change in changes(path)]


def patch(change, label):
    old, node, path = change.path.read_bytes(), change.node, change.path
    new = (change.before + node.text.decode() + change.after).replace("LABEL", label)
    new = old[: node.start_byte].decode() + new + old[node.end_byte :].decode()
    diff = difflib.unified_diff(old.decode().splitlines(True), new.splitlines(True), f"a/{path}", f"b/{path}", n=1)
    return f"# in `{change.function}`, {change.about}\n" + "".join(diff)


def collides(text, other):
    """Whether one of two patches changes a line that the other quotes, so that not both would apply."""

    def lines(patch, starts):
        return {line[1:] for line in patch.splitlines() if line.startswith(starts)}

    quoted = ("- ", "  ")
    return lines(text, "--- ") & lines(other, "--- ") and (
        lines(text, "- ") & lines(other, quoted) or lines(other, "- ") & lines(text, quoted)
    )


def draw(seed, count):
    rng = random.Random(seed)
    number = max(int(path.stem[1:]) for path in Path("sim/changes").glob("C*.patch"))
    others = [path.read_text() for path in Path("sim").glob("*/*.patch")]
    for area in AREAS:
        left, last = in_area(area), number + count
        rng.shuffle(left)
        while left and number < last:
            text = patch(left.pop(), f"C{number + 1}")
            if not any(collides(text, other) for other in others):
                number += 1
                others.append(text)
                Path(f"sim/changes/C{number}.patch").write_text(text)


if __name__ == "__main__":
    if len(sys.argv) != 3 or not sys.argv[2].isdigit():
        sys.exit(__doc__)
    draw(sys.argv[1], int(sys.argv[2]))
