"""Writes log records to standard error, one line each, as plain text or JSON.

Only this module configures logging; all others just get a logger by name.
"""

import json
import logging
from datetime import UTC, datetime

from . import nonblocking_stderr
from .text import printable

FORMATS = ("plain", "json")
LEVELS = ("debug", "info", "warning", "error", "critical")


class PlainFormatter(logging.Formatter):
    """Formats a record as `2026-01-31T12:00:00.000Z INFO raftfast.node: text`. A traceback follows on its own lines."""

    def format(self, record: logging.LogRecord) -> str:
        line = f"{_moment(record)} {record.levelname} {record.name}: {printable(record.getMessage())}"
        return f"{line}\n{self.formatException(record.exc_info)}" if record.exc_info else line


class JsonFormatter(logging.Formatter):
    """Formats a record as a JSON object on one line: `time`, `level`, `logger`, `message` and perhaps `exception`."""

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "time": _moment(record),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return json.dumps(fields)


def configure(kind: str, level: str) -> None:
    """Sends all records of at least `level` (one of LEVELS) to standard error as `kind` (one of FORMATS).

    From now on, writing to standard error never blocks this process.
    """
    handler = logging.StreamHandler(nonblocking_stderr.install())
    handler.setFormatter(JsonFormatter() if kind == "json" else PlainFormatter())
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)


def _moment(record: logging.LogRecord) -> str:
    moment = datetime.fromtimestamp(record.created, tz=UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
