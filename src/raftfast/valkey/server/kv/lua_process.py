"""The process in which Lua scripts run. `interpreter` starts it as a program of its own.

A script that uses too much time or memory, or makes the interpreter fail, ends only this process. The interpreter is
Lua 5.1, from the package `lupa`. Each script gets a new one, so it can't leave anything behind. What a script sees is
in the `.lua` files of this folder.

Both sides send frames: the length as a line of digits, and the data. The node sends `[script]` to have it compiled, or
`[script, [key, ...], [argument, ...], resp3]` to have it run, in RESP2. A frame of this process begins with its kind:

- `?` and a list: a command of the script. The node sends the reply.
- `!` and a list: the pieces of the script's reply. There are none if the script was only compiled.
- `-` and a text: the script does not compile.

A list is an array of RESP2. A number in it is a status line, because only the node knows how to format numbers.
"""

import resource
import signal
import sys
from hashlib import sha1
from io import BytesIO
from pathlib import Path
from typing import Any, BinaryIO

from lupa import lua51  # type: ignore[import-not-found, import-untyped, unused-ignore]

MAX_SECONDS = 4
"""How long a script may run. Many clients give up after 5 seconds and send the script again."""

MAX_BYTES = 128 << 20
"""How much memory a script may use."""

_STATM = Path("/proc/self/statm")
_HAS_STATM = _STATM.exists()
"""Whether the limit can apply to the whole process. Otherwise, as on macOS, Lua counts its own memory."""


def _new_interpreter() -> Any:
    return lua51.LuaRuntime(
        encoding=None,
        register_eval=False,
        register_builtins=False,
        attribute_filter=_refuse_attribute,
        max_memory=None if _HAS_STATM else MAX_BYTES,
    )


def _refuse_attribute(thing: object, name: object, is_setting: bool) -> object:
    raise AttributeError("a script can't use attributes of Python objects")


def _precompile(name: str) -> bytes:
    """Returns the byte code of a Lua file, so that it is not parsed again for each script."""
    dump = _new_interpreter().eval(b"function(text, name) return string.dump(assert(loadstring(text, name))) end")
    return bytes(dump(Path(__file__).with_name(name).read_bytes(), b"@" + name.encode()))


def _answer(chunks: list[bytes], request: list[Any], incoming: BinaryIO, outgoing: BinaryIO) -> bytes:
    """Compiles or runs a script, and returns the last frame. Sends its commands to `outgoing` meanwhile."""
    lua = _new_interpreter()

    def run_command(line: Any) -> Any:
        _send(outgoing, b"?" + _encode_list(line))
        return _read(BytesIO(_receive(incoming)), lua)

    sandbox, cjson, reply = map(lua.globals().loadstring, chunks)
    script, *details = request
    keys, arguments, resp3 = details or ([], [], 0)
    run, message = sandbox(
        script, lua.table_from(keys), lua.table_from(arguments), run_command, _digest, cjson(), reply()
    )
    if run is None:
        return b"-%b" % message
    return b"!" + _encode_list(run(bool(resp3)) if details else lua.table())


def _digest(data: bytes) -> bytes:
    return sha1(data, usedforsecurity=False).hexdigest().encode()


# -- RESP2 -----------------------------------------------------------------------------------------------------------


def _encode_list(table: Any) -> bytes:
    """Encodes a Lua list of strings and numbers."""
    parts = [
        b"$%d\r\n%b\r\n" % (len(each), each) if isinstance(each, bytes) else b"+%r\r\n" % each
        for each in (table[index + 1] for index in range(len(table)))
    ]
    return b"*%d\r\n%b" % (len(parts), b"".join(parts))


def _read(stream: BinaryIO, lua: Any = None) -> Any:
    """Reads a value: as Lua sees it, or as Python sees it if `lua` is None."""
    line = stream.readline()
    kind = line[:1]
    if kind == b":":
        return int(line[1:])
    if kind in b"+-":
        return lua.table_from({b"ok" if kind == b"+" else b"err": line[1:-2]})
    count = int(line[1:])
    if count < 0:
        return False
    if kind == b"$":
        return stream.read(count + 2)[:-2]
    found = [_read(stream, lua) for _ in range(count)]
    return found if lua is None else lua.table_from(found)


# -- the process -----------------------------------------------------------------------------------------------------


def _send(stream: BinaryIO, data: bytes) -> None:
    stream.write(b"%d\n%b" % (len(data), data))
    stream.flush()


def _receive(stream: BinaryIO) -> bytes:
    """Returns the next frame. Ends the process if the node has closed the stream."""
    line = stream.readline()
    if not line:
        sys.exit()
    return stream.read(int(line))


def main() -> None:
    """Runs scripts until the node closes the stream."""
    chunks = [_precompile(name) for name in ("sandbox.lua", "cjson.lua", "reply.lua")]
    if _HAS_STATM:
        used = int(_STATM.read_bytes().split()[0]) * resource.getpagesize()
        resource.setrlimit(resource.RLIMIT_AS, (used + MAX_BYTES, used + MAX_BYTES))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl+C is for the node, which then closes the stream
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    incoming = sys.stdin.buffer
    outgoing = sys.stdout.buffer
    while True:
        request = _read(BytesIO(_receive(incoming)))
        signal.alarm(MAX_SECONDS)  # ends the process, also if the node has gone
        answer = _answer(chunks, request, incoming, outgoing)
        signal.alarm(0)
        _send(outgoing, answer)


if __name__ == "__main__":
    main()
