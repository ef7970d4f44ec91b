"""Runs a scenario with many seeds: `python tests/support/simulate.py clusters --seeds 10000 --nodes 3,5`."""

from __future__ import annotations

import argparse
import multiprocessing
import os
import sys
import time

from scenarios.runs import SCENARIOS, Task, run_seed


def base_seed() -> int:
    """Returns the first seed: RAFTFAST_SIM_SEED if it is set, else one that differs each time."""
    given = os.environ.get("RAFTFAST_SIM_SEED", "")
    return int(given) if given else time.time_ns() // 1_000_000 % 1_000_000_000


def _arguments(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Run simulated clusters with many seeds.")
    parser.add_argument("scenario", choices=SCENARIOS, help="what to simulate; tests/README.md describes each")
    parser.add_argument("--seeds", type=int, default=100, help="number of seeds to run for each cluster size")
    parser.add_argument("--first", type=int, help="first seed (default: RAFTFAST_SIM_SEED, else a new one)")
    parser.add_argument("--seed", type=int, help="run only this seed, and print the whole trace if it fails")
    parser.add_argument("--nodes", default="3,5", help="cluster sizes, separated by commas")
    parser.add_argument("--jobs", type=int, default=1, help="number of worker processes")
    parser.add_argument("--whole-turns", action="store_true", help="disable the steady path on all nodes")
    parser.add_argument("--trace", type=int, default=60, help="trace lines to print for each failure")
    return parser.parse_args(arguments)


def main(arguments: list[str] | None = None) -> int:
    """Runs the simulations that the arguments ask for. Returns the exit code: 0 if all of them passed."""
    options = _arguments(arguments)
    sizes = [int(size) for size in options.nodes.split(",")]
    if options.seed is not None:
        outcomes = [
            run_seed(Task(options.scenario, options.seed, size, 1_000_000, options.whole_turns)) for size in sizes
        ]
        for outcome in outcomes:
            print(outcome.failure or f"seed {outcome.task.seed}, {outcome.task.nodes} nodes: passed")
        return int(any(outcome.failure for outcome in outcomes))
    first = options.first if options.first is not None else base_seed()
    print(f"seeds {first} to {first + options.seeds - 1}, nodes {options.nodes}", flush=True)
    tasks = [
        Task(options.scenario, seed, size, options.trace, options.whole_turns)
        for seed in range(first, first + options.seeds)
        for size in sizes
    ]
    return _run_all(tasks, options.jobs)


def _run_all(tasks: list[Task], jobs: int) -> int:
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
        print(f"FAILED: {outcome.task.command}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
