"""Shows whether the cost of a command depends on the length of the log, the state, the members or the payload.

    python benchmarks/flat.py [--length 10000000] [--seconds 2] [--out benchmarks/flat]

Writes OUT.csv and OUT.svg with the CPU time of one command on the leader and on a follower. Each cluster consists
of real processes on loopback; see `cluster.py`. For the length of the log, each point is the mean since the point
before.
"""

from __future__ import annotations

import argparse
import csv
import math
from collections.abc import Iterator
from pathlib import Path

from cluster import Cluster, Row, most

OUTSTANDING = 1024
STATES_MIB = (0, 1, 10, 100)
MEMBERS = (1, 3, 5, 7)
PAYLOADS = (16, 64, 256, 1024, 4096, 65_536, 1_000_000)

Point = tuple[int, Row]


def by_length(longest: int) -> Iterator[Point]:
    """Measures one cluster while its log grows. Each point is at ten times the length of the one before."""
    with Cluster() as cluster:
        cluster.run("batches", OUTSTANDING, 64, 4 * OUTSTANDING)  # warms up
        done = 0
        length = 1000
        while length <= longest:
            yield length, cluster.run("batches", OUTSTANDING, 64, length - done)
            done = length
            length = length * 10


def by_state(seconds: float) -> Iterator[Point]:
    for size in STATES_MIB:
        with Cluster(state_mib=size) as cluster:
            yield size, cluster.measure("commands", OUTSTANDING, 64, seconds)


def by_members(seconds: float) -> Iterator[Point]:
    for size in MEMBERS:
        with Cluster(size=size) as cluster:
            yield size, cluster.measure("commands", OUTSTANDING, 64, seconds)


def by_payload(seconds: float) -> Iterator[Point]:
    with Cluster() as cluster:
        for size in PAYLOADS:
            yield size, cluster.measure("commands", min(OUTSTANDING, most(size)), size, seconds)


# ---------------------------------------------------------------------- the plot

WIDTH = 480
HEIGHT = 240
EDGE = 60
COLOURS = {"leader": "#1f77b4", "follower": "#d95f02"}


def plot(panels: dict[str, list[Point]]) -> str:
    """Returns an SVG with a panel for each name and two lines in each, on a common logarithmic scale."""
    powers = [math.log10(cost) for points in panels.values() for _, row in points for cost in costs(row).values()]
    low = math.floor(min(powers))
    high = math.ceil(max(powers))
    step = (HEIGHT - 2 * EDGE) / max(1, high - low)
    pieces = [
        f'<text x="{EDGE + 70 * n}" y="15" fill="{COLOURS[role]}">{role}</text>' for n, role in enumerate(COLOURS)
    ]
    for number, (name, points) in enumerate(panels.items()):
        pieces.append(f'<g transform="translate({number % 2 * WIDTH},{number // 2 * HEIGHT})">')
        pieces.append(text(WIDTH / 2, EDGE - 15, name))
        for power in range(low, high + 1):
            at = HEIGHT - EDGE - (power - low) * step
            pieces.append(f'<path d="M{EDGE} {at:.1f}H{WIDTH - 10}" stroke="#ddd"/>')
            pieces.append(text(EDGE - 25, at + 4, f"{10.0**power:g} µs"))
        places = [EDGE + 15 + n * (WIDTH - EDGE - 60) / max(1, len(points) - 1) for n in range(len(points))]
        pieces += [text(x, HEIGHT - EDGE + 20, f"{value:,}") for x, (value, _) in zip(places, points, strict=True)]
        for role, colour in COLOURS.items():
            line = " ".join(
                f"{x:.1f},{HEIGHT - EDGE - (math.log10(costs(row)[role]) - low) * step:.1f}"
                for x, (_, row) in zip(places, points, strict=True)
                if role in costs(row)
            )
            pieces.append(f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>')
        pieces.append("</g>")
    size = f'width="{2 * WIDTH}" height="{(len(panels) + 1) // 2 * HEIGHT}" style="background:#fff"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-size="11" font-family="sans-serif">'
    return "\n".join([head, *pieces, "</svg>\n"])


def text(x: float, y: float, words: str) -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="middle">{words}</text>'


def costs(row: Row) -> dict[str, float]:
    """Returns the CPU time by role, in microseconds. A single node has no follower."""
    return {role: getattr(row, role) * 1e6 for role in COLOURS if getattr(row, role) > 0}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--length", type=int, default=1_000_000, help="commands in the longest log (1,000,000)")
    parser.add_argument(
        "--seconds", type=float, default=2.0, help="duration of each point in the other three panels (2)"
    )
    parser.add_argument(
        "--out", type=Path, default=Path(__file__).with_suffix(""), help="path of the output files, without extension"
    )
    given = parser.parse_args()
    measured = {
        "commands in the log": by_length(given.length),
        "MiB of state": by_state(given.seconds),
        "members": by_members(given.seconds),
        "bytes of a command": by_payload(given.seconds),
    }
    panels: dict[str, list[Point]] = {name: [] for name in measured}
    with given.out.with_suffix(".csv").open("w", newline="") as file:
        table = csv.writer(file, lineterminator="\n")
        table.writerow(["by", "value", "a second", "leader us", "follower us"])
        for name, points in measured.items():
            for value, row in points:
                panels[name].append((value, row))
                table.writerow([name, value, round(row.rate), round(row.leader * 1e6, 2), round(row.follower * 1e6, 2)])
                print(f"{value:>12,} {name}: {row.leader * 1e6:,.1f} / {row.follower * 1e6:,.1f} µs", flush=True)
    given.out.with_suffix(".svg").write_text(plot(panels))


if __name__ == "__main__":
    main()
