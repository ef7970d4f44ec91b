"""Draws the picture of README.md from the rates that `services.py --picture` has measured."""

from __future__ import annotations

BARS = {
    ("typed", "set"): ("raftfast", "3 processes, synced to disk", "#1f77b4"),
    ("redis", "set"): ("redis-py", "1 Valkey server, synced to disk", "#999"),
}
"""The name, the remark and the colour of each bar, by system and call."""

LIST_BARS = {
    ("typed", "one command"): ("raftfast", "dict.set_many", "#1f77b4"),
    ("redis", "one command"): ("redis-py", "MSET", "#999"),
}
"""The same for batches. These are the calls whose rates the text of the README quotes."""

Rates = dict[tuple[str, str, int], float]

LEFT = 275
PANEL_WIDTH = 170
LONGEST_BAR = 105
TOP = 34
ROW_HEIGHT = 22
REMARK_STYLE = 'font-size="11" fill="#666"'


def draw(rates: Rates) -> str:
    """Returns an SVG with single calls above batches. Each column has its own scale, which begins at 0."""
    counts = sorted({count for _, _, count in rates})
    pieces = []
    height = 0
    for title, bars in (("Records written a second", BARS), ("The same in batches, by one caller", LIST_BARS)):
        tops = {bar: height + TOP + row * ROW_HEIGHT for row, bar in enumerate(bars)}
        pieces.append(text(10, height + 22, title, 'font-weight="bold"'))
        for bar, (name, remark, _) in bars.items():
            pieces += [text(10, tops[bar] + 12, name), text(84, tops[bar] + 12, remark, REMARK_STYLE)]
        for column, count in enumerate(counts):
            if any((*bar, count) not in rates for bar in bars):
                continue
            x = LEFT + column * PANEL_WIDTH
            heading = f"{count:,} caller{'s' * (count > 1)}" if bars is BARS else f"batches of {count:,}"
            pieces.append(text(x, height + 22, heading, 'font-weight="bold"'))
            highest = max(rates.get((*bar, count), 0) for bar in BARS | LIST_BARS)
            for bar, (_, _, colour) in bars.items():
                rate = rates[*bar, count]
                length = LONGEST_BAR * rate / highest
                pieces.append(f'<rect x="{x}" y="{tops[bar]}" width="{length:.1f}" height="16" fill="{colour}"/>')
                pieces.append(text(x + length + 5, tops[bar] + 12, rounded(rate)))
        height += TOP + len(bars) * ROW_HEIGHT + 4
    pieces.append(text(LEFT, height + 12, "Each column has its own scale.", REMARK_STYLE))
    height += ROW_HEIGHT
    width = LEFT + len(counts) * PANEL_WIDTH
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}"'
    font = 'font-family="sans-serif" font-size="12" fill="#222"'
    return "\n".join([f"{head} {font}>", '<rect width="100%" height="100%" rx="6" fill="#fff"/>', *pieces, "</svg>\n"])


def rounded(rate: float) -> str:
    """Rounds as the published tables do: to two digits, but to no more than whole thousands."""
    return f"{round(rate, -3) if rate >= 100_000 else float(f'{rate:.2g}'):,.0f}"


def text(x: float, y: float, words: str, style: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y}" {style}>{words}</text>'
