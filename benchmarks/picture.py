"""Draws the picture of README.md from the rates that `services.py --picture` has measured."""

from __future__ import annotations

BARS = {
    ("typed", "set"): ("raftfast", "3 processes, synced to disk", "#1f77b4"),
    ("redis", "set"): ("redis-py", "1 Valkey server, synced to disk", "#999"),
    ("pysyncobj", "set"): ("PySyncObj", "3 processes, in memory", "#999"),
}
"""The name, the remark and the colour of each bar, by system and call."""

LEFT = 275
PANEL_WIDTH = 170
LONGEST_BAR = 105
TOP = 34
ROW_HEIGHT = 22


def draw(rates: dict[tuple[str, str, int], float]) -> str:
    """Returns an SVG with a panel for each number of callers. Each panel has its own scale, which begins at 0."""
    callers = sorted({count for _, _, count in rates})
    pieces = [text(10, 22, "Records written a second", 'font-weight="bold"')]
    for row, (name, remark, _) in enumerate(BARS.values()):
        y = TOP + row * ROW_HEIGHT + 12
        pieces += [text(10, y, name), text(84, y, remark, 'font-size="11" fill="#666"')]
    for panel, count in enumerate(callers):
        x = LEFT + panel * PANEL_WIDTH
        pieces.append(text(x, 22, f"{count:,} caller{'s' * (count > 1)}", 'font-weight="bold"'))
        highest = max(rates[*bar, count] for bar in BARS)
        for row, (bar, (_, _, colour)) in enumerate(BARS.items()):
            rate = rates[*bar, count]
            y = TOP + row * ROW_HEIGHT
            width = LONGEST_BAR * rate / highest
            pieces.append(f'<rect x="{x}" y="{y}" width="{width:.1f}" height="16" fill="{colour}"/>')
            pieces.append(text(x + width + 5, y + 12, f"{float(f'{rate:.2g}'):,.0f}"))
    width = LEFT + len(callers) * PANEL_WIDTH
    height = TOP + len(BARS) * ROW_HEIGHT + 4
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}"'
    font = 'font-family="sans-serif" font-size="12" fill="#222"'
    return "\n".join([f"{head} {font}>", '<rect width="100%" height="100%" rx="6" fill="#fff"/>', *pieces, "</svg>\n"])


def text(x: float, y: float, words: str, style: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y}" {style}>{words}</text>'
