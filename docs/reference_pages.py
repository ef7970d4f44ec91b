"""A Sphinx extension that builds the reference from links, so that the same Markdown also works on GitHub.

A page links to a public name by its source file, as in [`Node.start`](../src/raftfast/node/node.py). The site leads
such a link to the description of that name.

In docs/reference/, a list item with such a link is replaced by the description. A class is shown with the members that
the item names after a colon. Without those, it is shown with all members that are not hidden and have no item.
"""

import inspect
import pkgutil
import re
from functools import cached_property
from pathlib import Path

LINK = re.compile(r"\[`([\w.]+)`\]\(((?:\.\./)*src/raftfast/[\w/]+\.py)\)")
ITEM = re.compile(rf"^- {LINK.pattern}(.*(?:\n  .*)*)", re.MULTILINE)

HIDDEN = {
    "ClusterMember": "is_abandoned place slot_bits",
    "ClusterView": "assigned_bits bits_of",
    "CommandFailed": "of",
    "Config": "known_level change_node_timeout change_session_limits",
    "Node": "in_child on_inherited_read",
    "RaftError": "once_sent",
    "State": "apply belong called_by",
    "nodesconf.Address": "invited is_invited",
}
"""Members that only raftfast calls, and those of `Node` that the reference describes under `Node.valkey`."""

CREATED_BY_USERS = {"BlockingCluster", "Cluster", "FrameDecoder", "Node", "NodeCollector", "RaftLog", "Simulation"}
"""The reference shows the arguments of these classes, and the fields of records. It hides other constructors."""

CITED_PAGES = {"PROTOCOL": "The peer protocol", "NODESCONF": "nodes.conf"}
"""Docstrings cite sections of two pages, as in "PROTOCOL 6.3". These are the titles of the pages."""

SECTION = r"(?:\d+(?:\.\d+)?|A)\b"


def setup(app):
    app.connect("source-read", on_source_read)
    app.connect("autodoc-process-docstring", link_citations)
    app.connect("autodoc-process-signature", simplify_signature)


def listed_names():
    """Returns the names that have an item in the reference."""
    pages = Path(__file__).with_name("reference").glob("*.md")
    return [item[1] for page in pages for item in ITEM.finditer(page.read_text(encoding="utf-8"))]


def on_source_read(app, page, text):
    if page.startswith("docs/reference/"):
        app.env.note_reread()  # an item on another page can take a member away from this one
        text[0] = ITEM.sub(directive_for, text[0])
    text[0] = LINK.sub(r"[`\1`](#raftfast.\1)", text[0])
    name = page.removeprefix("docs/internals/")
    if name.upper() in CITED_PAGES:
        text[0] = re.sub(rf"^##+ ({SECTION})", rf"({name}-\1)=\n\g<0>", text[0], flags=re.MULTILINE)


def directive_for(item):
    """Returns the autodoc directive for a list item of the reference."""
    name = item[1]
    value = pkgutil.resolve_name(f"raftfast.{name}")
    options = []
    if inspect.isclass(value):
        kind = "exception" if issubclass(value, BaseException) else "class"
        options = class_options(name, value, re.findall(r"\w+", item[3]))
    elif isinstance(value, property | cached_property):
        kind = "property"
    else:
        kind = "method" if "." in value.__qualname__ else "function"
    return "\n   ".join([f"```{{eval-rst}}\n.. auto{kind}:: raftfast.{name}", *options]) + "\n```\n"


def class_options(name, value, members):
    if members:
        return [f":members: {', '.join(members)}", ":undoc-members:"]
    options = [":members:"]
    excluded = HIDDEN.get(name, "").split()
    excluded += [other.removeprefix(f"{name}.") for other in listed_names() if other.startswith(f"{name}.")]
    if excluded:
        options.append(f":exclude-members: {', '.join(excluded)}")
    if issubclass(value, BaseException):
        options.append(":show-inheritance:")
    elif name == "ClusterView":  # its base class has no item of its own
        options.append(":inherited-members:")
    return options


def simplify_signature(app, kind, name, value, options, signature, returns):
    """Hides the constructors that only raftfast calls, and makes the other signatures valid Python."""
    is_record = hasattr(value, "__match_args__")
    if kind == "class" and not is_record and value.__name__ not in CREATED_BY_USERS:
        return "", None
    if signature:  # Sphinx can't parse a default such as `<factory>`, and would put all arguments on one line
        signature = re.sub(r"<[^<>]+>", "...", signature).replace("~_", "_")
    return signature, returns


def link_citations(app, kind, name, value, options, lines):
    """Turns "docs/values.md" and "PROTOCOL 6.3" in a docstring into links."""
    text = re.sub(r"`?\b(docs/[\w/]+)\.md`?", r":doc:`/\1`", "\n".join(lines))
    for word, title in CITED_PAGES.items():
        text = re.sub(rf"{word}\s+({SECTION})", rf":ref:`{title}, section \1 <{word.lower()}-\1>`", text)
    lines[:] = text.split("\n")
