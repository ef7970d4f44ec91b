"""A name service that a test controls. It replaces `socket.getaddrinfo`, and asks no name server."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from raftfast.runtime.net import names


class FakeNames:
    """Answers from `addresses` while `is_answering` is set. Otherwise each look-up of a name waits.

    The look-up of a name in `errors` fails with that error number.
    """

    def __init__(self) -> None:
        self.addresses: dict[str, list[str]] = {}
        self.errors: dict[str, int] = {}
        self.is_answering = threading.Event()
        self.is_answering.set()
        self._parse = socket.getaddrinfo

    def getaddrinfo(self, host: str, port: int, *_: Any, **__: Any) -> list[Any]:
        self.is_answering.wait()
        if host in self.errors:
            raise socket.gaierror(self.errors[host], "the look-up has failed")
        ips = self.addresses.get(host, [host])
        return [self._parse(ip, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)[0] for ip in ips]


@pytest.fixture
def fake_names(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeNames]:
    service = FakeNames()
    monkeypatch.setattr(socket, "getaddrinfo", service.getaddrinfo)
    monkeypatch.setattr(names, "_last_found", {})
    monkeypatch.setattr(names, "_last_errors", {})
    monkeypatch.setattr(names, "_quiet_until", 0.0)
    yield service
    service.is_answering.set()
    for answer in list(names._lookups.values()):
        answer.exception(60)
