"""One process of the limit in `large_state.py`: the work that no system can avoid, with the standard library alone."""

from __future__ import annotations

import dataclasses
import gc
import marshal
import os
import pickle
import socket
import ssl
import time
from pathlib import Path

from cluster import HOST
from large_state_process import PAGE_BYTES, PAGE_RECORDS, Setup, as_json, batches, memory_mb
from service_process import Process, user

PIECE_BYTES = 1 << 20


class Limit(Process):
    """The requests return their seconds, unless they say otherwise."""

    async def start_limit(self, setup: Setup) -> None:
        gc.disable()
        self.setup = setup
        self.snapshot = Path(self.folder, "snapshot")
        self.snapshot.parent.mkdir(exist_ok=True)

    async def prepare(self, system: str, records: int) -> list[str]:
        """Stores the objects of a system in each form that may be the fastest to load. Returns the files' names."""
        users = (user(number, self.setup.record) for number in range(records))
        if system == "state":
            state = dict(users)
            names = [field.name for field in dataclasses.fields(self.setup.record)]
            columns = [[getattr(record, name) for record in state.values()] for name in names]
            forms = {"columns": marshal.dumps((list(state), columns), 2), "pickle": pickle.dumps(state, 5)}
        elif system == "dict":
            forms = {"marshal": marshal.dumps({key: as_json(record) for key, record in users}, 2)}
        else:
            forms = {"marshal": marshal.dumps([bytes(PAGE_BYTES)] * (records // PAGE_RECORDS), 2)}  # 2 shares no object
        for name, data in forms.items():
            Path(self.folder, name).write_bytes(data)
        return list(forms)

    async def load(self, form: str) -> tuple[float, float]:
        """Makes the objects from a file of `prepare`. Also returns the memory of the process with them, in MB."""
        began = time.perf_counter()
        self.state = (pickle if form == "pickle" else marshal).loads(Path(self.folder, form).read_bytes())
        if form == "columns":
            keys, columns = self.state
            self.state = dict(zip(keys, map(self.setup.record, *columns), strict=True))
        return time.perf_counter() - began, memory_mb(os.getpid(), "VmRSS")

    async def store(self, size: int) -> float:
        """Writes and syncs a snapshot of `size` bytes."""
        piece = os.urandom(PIECE_BYTES)
        self.snapshot.unlink(missing_ok=True)
        began = time.perf_counter()
        with self.snapshot.open("wb") as file:
            file.writelines(piece[: len(part)] for part in batches(range(size), PIECE_BYTES))
            file.flush()
            os.fsync(file.fileno())
        return time.perf_counter() - began

    async def listen(self) -> int:
        """Returns the port for `receive`."""
        self.listener = socket.create_server((HOST, 0))
        return self.listener.getsockname()[1]

    async def send(self) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.setup.certificate)
        connection, _ = self.listener.accept()
        with context.wrap_socket(connection, server_side=True) as link, self.snapshot.open("rb") as file:
            while piece := file.read(PIECE_BYTES):
                link.sendall(piece)

    async def receive(self, port: int, stores: bool) -> float:
        """Gets the snapshot of a process that runs `send`. A member also stores it, and a client does not."""
        context = ssl.create_default_context(cafile=self.setup.certificate)
        buffer = memoryview(bytearray(PIECE_BYTES))
        self.snapshot.unlink(missing_ok=True)
        began = time.perf_counter()
        link = context.wrap_socket(socket.create_connection((HOST, port)), server_hostname=HOST)
        with link, link.makefile("rb") as stream, self.snapshot.open("wb") as file:
            while size := stream.readinto(buffer):
                if stores:
                    file.write(buffer[:size])
            if stores:
                file.flush()
                os.fsync(file.fileno())
        return time.perf_counter() - began
