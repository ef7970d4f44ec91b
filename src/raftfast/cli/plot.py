"""The plot of `raftfast bench`: an SVG with throughput and latency over time."""

import math
from collections.abc import Sequence

_WIDTH = 800
_HEIGHT = 560
_LEFT = 70
_RIGHT = 780
_PANEL_HEIGHT = 180
_THROUGHPUT_TOP = 75
_LATENCY_TOP = 325

_LATENCIES = {50: "#1f77b4", 90: "#e08a00", 99: "#c0392b"}
"""The colour of each percentile."""

_MAX_INTERVALS = 50
_MIN_INTERVAL = 0.1

_Tick = tuple[float, str]
"""The place of a value on its axis, from 0 to 1, and its text."""


def percentile(ordered: Sequence[float], percent: float) -> float:
    return ordered[int(len(ordered) * percent / 100)]


def plot(title: str, requests: Sequence[tuple[float, float]], writes: int, seconds: float) -> str:
    """Returns the text of the SVG file.

    Each request has its end, in seconds since the start, and its duration. `writes` is the number of writes in one
    request. `seconds` is the duration of the measurement, which is divided into intervals with one point each.
    """
    count = max(1, min(_MAX_INTERVALS, int(seconds / _MIN_INTERVAL)))
    durations: list[list[float]] = [[] for _ in range(count)]
    for end, duration in requests:
        durations[min(count - 1, int(end / seconds * count))].append(1000 * duration)
    for each in durations:
        each.sort()
    step = _round_up(seconds / 10)
    times = [(n * step / seconds, _number(n * step)) for n in range(int(seconds / step) + 1)]

    rates = [len(each) * writes * count / seconds for each in durations]
    step = _round_up(max(rates) / 5)
    steps = math.ceil(max(rates) / step)
    rate_ticks = [(n / steps, _number(n * step)) for n in range(steps + 1)]
    pieces = [_text(_LEFT, 25, title, 'font-size="15" font-weight="bold"')]
    pieces += _panel(_THROUGHPUT_TOP, "writes per second", rate_ticks, times)
    pieces.append(_line(_THROUGHPUT_TOP, [rate / (steps * step) for rate in rates], "#1f77b4"))

    lines = {percent: [percentile(each, percent) if each else None for each in durations] for percent in _LATENCIES}
    found = [value for line in lines.values() for value in line if value is not None]
    lowest = 1 / _round_up(1 / min(found))
    scale = [lowest]
    while scale[-1] <= max(found):
        scale.append(_round_up(scale[-1] * 1.5))
    span = math.log(scale[-1] / lowest)
    pieces += _panel(
        _LATENCY_TOP, "latency in ms", [(math.log(value / lowest) / span, _number(value)) for value in scale], times
    )
    for number, (percent, colour) in enumerate(_LATENCIES.items()):
        line = [None if value is None else math.log(value / lowest) / span for value in lines[percent]]
        pieces.append(_line(_LATENCY_TOP, line, colour))
        pieces.append(_text(_LEFT + 110 + 50 * number, _LATENCY_TOP - 12, f"p{percent}", f'fill="{colour}"'))
    pieces.append(_text((_LEFT + _RIGHT) / 2, _HEIGHT - 12, "seconds", 'text-anchor="middle"'))

    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {_HEIGHT}" width="{_WIDTH}"'
    font = 'font-family="sans-serif" font-size="12" fill="#333"'
    return "\n".join([f"{head} {font}>", '<rect width="100%" height="100%" fill="#fff"/>', *pieces, "</svg>\n"])


def _panel(top: int, name: str, values: list[_Tick], times: list[_Tick]) -> list[str]:
    """Returns the name of a panel and its grid."""
    pieces = [_text(_LEFT, top - 12, name, 'font-weight="bold"')]
    for place, text in values:
        y = _y(top, place)
        pieces.append(f'<path d="M{_LEFT} {y:.1f}H{_RIGHT}" stroke="#ddd"/>')
        pieces.append(_text(_LEFT - 8, y + 4, text, 'text-anchor="end"'))
    for place, text in times:
        pieces.append(_text(_x(place), top + _PANEL_HEIGHT + 18, text, 'text-anchor="middle"'))
    return pieces


def _line(top: int, places: Sequence[float | None], colour: str) -> str:
    """Returns a line through the middles of the intervals, with a gap at each None."""
    path = ""
    pen = "M"
    for number, place in enumerate(places):
        if place is None:
            pen = "M"
            continue
        path += f"{pen}{_x((number + 0.5) / len(places)):.1f} {_y(top, place):.1f}"
        pen = "L"
        if number + 1 == len(places) or places[number + 1] is None:
            path += "h1"  # shows a point that has no neighbour
    return f'<path d="{path}" fill="none" stroke="{colour}" stroke-width="2" stroke-linejoin="round"/>'


def _x(place: float) -> float:
    return _LEFT + place * (_RIGHT - _LEFT)


def _y(top: int, place: float) -> float:
    return top + (1 - place) * _PANEL_HEIGHT


def _round_up(value: float) -> float:
    """Returns the next 1, 2 or 5 times a power of ten."""
    power = 10.0 ** math.floor(math.log10(value))
    return next(float(f"{digit * power:.1g}") for digit in (1, 2, 5, 10) if digit * power >= value * 0.999999)


def _number(value: float) -> str:
    return f"{value:,.6g}" if value < 1000 else f"{value:,.0f}"


def _text(x: float, y: float, text: str, style: str) -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" {style}>{text}</text>'
