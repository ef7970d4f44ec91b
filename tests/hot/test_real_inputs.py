"""The compiled modules handle what real clusters write and send without help from Python code.

Such help would give the right result, but lose the speed. So these tests count calls of Python functions. They measure
no time.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import product

import pytest

from python_calls import python_calls
from raftfast import messages
from raftfast.hot import nodesconf_py, wire_py
from raftfast.hot.nodesconf_lines import AUX_FIELDS
from real_inputs import FORMS, MESSAGES, gossip_file, own_file
from twins import IMPLEMENTATIONS, load_twin

if "c" not in IMPLEMENTATIONS:
    pytest.skip("RAFTFAST_PURE_TESTS: there is no compiled module", allow_module_level=True)
log_c, nodesconf_c, wire_c = (load_twin("c", name) for name in ("log", "nodesconf", "wire"))

PLAIN = gossip_file(3, ["plain"])
FILES = {form: gossip_file(30, [form]) for form in FORMS}
FILES["mixed"] = gossip_file(60)
FILES["CRLF"] = FILES["mixed"].replace(b"\n", b"\r\n")


def calls_for_file(data: bytes) -> tuple[int, int]:
    return python_calls(nodesconf_c.parse, data), python_calls(nodesconf_c.dump, nodesconf_c.parse(data))


def test_inputs_have_every_aux_field_and_every_message() -> None:
    assert {name for node in nodesconf_py.parse(FILES["mixed"]).nodes for name in node.aux} > set(AUX_FIELDS)
    kinds = {kind for kind in vars(wire_py).values() if isinstance(kind, type) and issubclass(kind, messages.Message)}
    assert kinds - set(map(type, MESSAGES.values())) == {messages.Message, messages.Unknown}


def test_line_for_the_shared_rules_is_counted() -> None:
    assert python_calls(nodesconf_c.parse, PLAIN.replace(b" 0 ", b"\t0 ", 1)) > python_calls(nodesconf_c.parse, PLAIN)


@pytest.mark.medium
@pytest.mark.parametrize("name", FILES)
def test_file_needs_python_only_for_its_vars(name: str) -> None:
    data = FILES[name]
    conf = nodesconf_c.parse(data)
    assert repr(conf) == repr(nodesconf_py.parse(data))
    assert nodesconf_c.dump(conf) == nodesconf_py.dump(conf)
    assert calls_for_file(data) == calls_for_file(PLAIN)


@pytest.mark.parametrize("name", FILES)
def test_node_line_needs_no_python(name: str) -> None:
    for line in FILES[name].splitlines(keepends=True)[:-1]:
        assert python_calls(nodesconf_c.parse_node_line, line) == 0
        assert python_calls(nodesconf_c.format_node_line, nodesconf_c.parse_node_line(line)) == 0


def test_own_file_needs_no_more_python_for_more_members_and_entries() -> None:
    data = own_file(30, 30)
    conf = nodesconf_c.parse(data)
    assert repr(conf) == repr(nodesconf_py.parse(data))
    assert nodesconf_c.dump(conf) == nodesconf_py.dump(conf)
    assert calls_for_file(data) == calls_for_file(own_file(3, 1))


def test_many_kinds_of_flags_do_not_slow_down_later_files() -> None:
    node = nodesconf_c.parse(PLAIN).nodes[0]
    names = ("myself", "master", "slave", "fail?", "fail", "handshake", "noaddr", "nofailover", "learner")
    for choice in product(*(((), (name,)) for name in names)):
        line = nodesconf_c.format_node_line(replace(node, flags=sum(choice, ())))
        assert nodesconf_c.parse_node_line(line) == nodesconf_py.parse_node_line(line)
    assert python_calls(nodesconf_c.parse_node_line, line) == 0
    assert python_calls(nodesconf_c.format_node_line, nodesconf_c.parse_node_line(line)) == 0


@pytest.mark.parametrize("name", MESSAGES)
def test_message_needs_no_python_however_its_frame_is_split(name: str) -> None:
    message = MESSAGES[name]
    frame = wire_c.encode(message)
    assert frame == wire_py.encode(message)
    assert wire_c.decode(frame[8:]) == message
    assert python_calls(wire_c.encode, message) == 0
    feed = wire_c.FrameDecoder().feed
    for size in (7, len(frame)):
        parts = [frame[at : at + size] for at in range(0, len(frame), size)]
        assert python_calls(lambda parts: list(map(feed, parts)), parts) == 1  # the lambda


@pytest.mark.parametrize("size", [1, 64 << 10])
def test_ring_wraps_grows_and_shrinks_without_python(size: int) -> None:
    log = log_c.RaftLog()
    terms = (7,) * 1000
    lines = (b"7 APP - " + b"x" * size,) * 1000

    def use() -> None:
        for kept in (*[1000] * 20, *range(1000, 20_000, 1000), 0):
            log.merge(log.last_index, terms, lines, 0)
            log.entries(log.first_index, log.last_index, 1 << 20)
            log.lines(log.first_index, log.last_index)
            log.truncate_from(log.append(7, lines[0]))
            log.trim_to(max(0, log.last_index - kept))

    assert python_calls(use) == 1
