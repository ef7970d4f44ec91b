"""The periods of a periodic task. Each process computes the same ones from its wall clock. Times are Unix times."""

import math
from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from raftfast.durations import Duration, checked_seconds

_DAY = 86400


@dataclass(frozen=True)
class Interval:
    """Periods of equal length, counted from the beginning of 1970 in UTC."""

    seconds: float

    def period_at(self, now: float) -> tuple[float, float]:
        """Returns the beginning and the end of the period that contains `now`."""
        number = math.floor(now / self.seconds)
        return number * self.seconds, (number + 1) * self.seconds


@dataclass(frozen=True)
class Days:
    """A schedule whose periods last `days` days, and begin at the local time `at`.

    If daylight saving time repeats `at`, the period begins at the first one. If it skips `at`, the UTC offset from
    before the change applies. That is how `datetime` reads a time whose `fold` is 0 (PEP 495).
    """

    days: int
    at: time
    zone: tzinfo

    def period_at(self, now: float) -> tuple[float, float]:
        """Returns the beginning and the end of the period that contains `now`."""
        number = datetime.fromtimestamp(now, self.zone).toordinal() // self.days + 1
        while self._beginning(number) > now:
            number -= 1
        return self._beginning(number), self._beginning(number + 1)

    def _beginning(self, number: int) -> float:
        return datetime.combine(datetime.fromordinal(number * self.days), self.at, self.zone).timestamp()


def schedule_of(period: Duration | None, at: str | time | None, tz: str | tzinfo | None) -> Interval | Days:
    """Returns the schedule for the arguments of `Node.every`. Raises TypeError or ValueError."""
    if at is None:
        if period is None or callable(period):
            raise TypeError('every needs a period or a time of day: @node.every(60), or @node.every(at="03:00")')
        if tz is not None:
            raise ValueError("tz needs a time of day: pass at= too")
        return Interval(checked_seconds("period", period))
    days, rest = divmod(_DAY if period is None else checked_seconds("period", period), _DAY)
    if rest:
        raise ValueError(f"with at=, the period must be a whole number of days, not {period!r}")
    at = _time_of(at)
    if at.tzinfo is not None and tz is not None:
        raise ValueError("at has a time zone, so leave out tz")
    return Days(int(days), at.replace(tzinfo=None, fold=0), _zone_of(at.tzinfo or tz))


def _time_of(at: str | time) -> time:
    if isinstance(at, time):
        return at
    wanted = f'at must be a time of day such as "03:00", not {at!r}'
    if not isinstance(at, str):
        raise TypeError(wanted)
    text = f"0{at}" if at[1:2] == ":" else at
    try:
        found = time.fromisoformat(text)
    except ValueError:
        raise ValueError(wanted) from None
    offset = found.utcoffset() or timedelta()
    if offset < timedelta() and _is_like_a_range(found, -offset):
        raise ValueError(f"at={at!r} looks like a range of times: pass one time, and its zone as tz=")
    return found


def _is_like_a_range(begin: time, end: timedelta) -> bool:
    """Returns whether `end` is later on the same day, or at most a night later on the next one."""
    length = end - timedelta(hours=begin.hour, minutes=begin.minute)
    return length > timedelta() or length + timedelta(days=1) <= timedelta(hours=12)


def _zone_of(tz: str | tzinfo | None) -> tzinfo:
    name = getattr(tz, "zone", tz)  # a zone of pytz has a wrong offset in `combine`
    if name is None or name in ("UTC", "utc"):  # needs no database of zones
        return tz if isinstance(tz, tzinfo) else UTC
    if isinstance(name, tzinfo):
        return name
    if not isinstance(name, str):
        raise TypeError(f'tz must be a tzinfo or a name such as "Europe/Berlin", not {tz!r}')
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise ValueError(f"the time zone {name!r} is not known: check its name, or install tzdata") from None
