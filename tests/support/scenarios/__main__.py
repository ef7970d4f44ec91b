"""Command line of the simulator: `python -m raftfast.testing --seeds 10000 --nodes 3,5`.

Of the simulator's modules, only this one may read a real clock.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import sys
import time

from .runs import Outcome, run_seed

__all__ = ["Outcome", "base_seed", "main", "run_seed"]


def base_seed() -> int:
    """Returns the first seed: RAFTFAST_SIM_SEED if it is set, else one that differs each time."""
    given = os.environ.get("RAFTFAST_SIM_SEED", "")
    return int(given) if given else time.time_ns() // 1_000_000 % 1_000_000_000


def _arguments(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m raftfast.testing", description="Run simulated clusters with many seeds."
    )
    parser.add_argument("--seeds", type=int, default=100, help="number of seeds to run for each cluster size")
    parser.add_argument("--first", type=int, help="first seed (default: RAFTFAST_SIM_SEED, else a new one)")
    parser.add_argument("--seed", type=int, help="run only this seed, and print the whole trace if it fails")
    parser.add_argument("--nodes", default="3,5", help="cluster sizes, separated by commas")
    parser.add_argument("--jobs", type=int, default=1, help="number of worker processes")
    parser.add_argument("--whole-turns", action="store_true", help="disable the steady path on all nodes")
    parser.add_argument(
        "--by-name", action="store_true", help="nodes list each other in `peers` and form the cluster by themselves"
    )
    parser.add_argument(
        "--locks", action="store_true", help="run services on the nodes that use locks, queues and watches"
    )
    parser.add_argument(
        "--changes", action="store_true", help="check the calls that change slots, shards and members, on delayed links"
    )
    parser.add_argument("--clients", action="store_true", help="add clients, take-overs of folders, and restores")
    parser.add_argument(
        "--overload",
        action="store_true",
        help="check only peaks of load, lagging voters and what restarts leave behind",
    )
    parser.add_argument(
        "--majority", action="store_true", help="heal only a majority of at least 3 nodes, and check that it serves"
    )
    parser.add_argument(
        "--transfers",
        action="store_true",
        help="send one of at least 3 nodes a snapshot, with slow links, outages, failing writes and unequal settings",
    )
    parser.add_argument("--trace", type=int, default=60, help="trace lines to print for each failure")
    return parser.parse_args(arguments)


def main(arguments: list[str] | None = None) -> int:
    """Runs the simulations that the arguments ask for. Returns the exit code: 0 if all of them passed."""
    options = _arguments(arguments)
    if options.whole_turns:
        os.environ["RAFTFAST_SIM_WHOLE_TURNS"] = "1"  # read by the worker processes
    if options.by_name:
        os.environ["RAFTFAST_SIM_BY_NAME"] = "1"
    if options.locks:
        os.environ["RAFTFAST_SIM_LOCKS"] = "1"
    if options.changes:
        os.environ["RAFTFAST_SIM_CHANGES"] = "1"
    if options.clients:
        os.environ["RAFTFAST_SIM_CLIENTS"] = "1"
    if options.overload:
        os.environ["RAFTFAST_SIM_OVERLOAD"] = "1"
    if options.majority:
        os.environ["RAFTFAST_SIM_MAJORITY"] = "1"
    if options.transfers:
        os.environ["RAFTFAST_SIM_TRANSFERS"] = "1"
    sizes = [int(size) for size in options.nodes.split(",")]
    if options.seed is not None:
        outcomes = [run_seed((options.seed, size, 1_000_000)) for size in sizes]
        for outcome in outcomes:
            print(outcome.failure or f"seed {outcome.seed}, {outcome.nodes} nodes: passed")
        return int(any(outcome.failure for outcome in outcomes))
    first = options.first if options.first is not None else base_seed()
    print(f"seeds {first} to {first + options.seeds - 1}, nodes {options.nodes}", flush=True)
    tasks = [(seed, size, options.trace) for seed in range(first, first + options.seeds) for size in sizes]
    return _run_all(tasks, options.jobs)


def _run_all(tasks: list[tuple[int, int, int]], jobs: int) -> int:
    began = time.monotonic()
    messages = 0
    failed = []
    with multiprocessing.Pool(jobs) as pool:
        for done, outcome in enumerate(pool.imap_unordered(run_seed, tasks), 1):
            messages += outcome.messages
            if outcome.failure:
                failed.append(outcome)
                print(f"\n{outcome.failure}", flush=True)
            if done % 50 == 0 or done == len(tasks):
                rate = messages / max(time.monotonic() - began, 0.001)
                text = f"{done} of {len(tasks)} runs, {len(failed)} failed, {messages} messages, {rate:.0f} per second"
                print(text, flush=True)
    for outcome in failed:
        print(f"FAILED: seed {outcome.seed}, {outcome.nodes} nodes")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
