"""python -m tests.sim --seed N                one history, with its events
python -m tests.sim --seeds N [--jobs J]    N histories; each that fails with the command that replays it
python -m tests.sim --seeds N --bug NAME    the same with a deliberate bug, to find a seed that exposes it
"""

import argparse
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import nullcontext
from functools import partial
from typing import NamedTuple

from tests.sim.mutations import MUTATIONS
from tests.sim.simulation import Outcome, Simulation, run_seed
from tests.sim.transactions import TransactionSimulation

REPORT_EVERY = 500
"""The number of histories between progress reports."""
BUGS = {mutation.name: mutation for mutation in MUTATIONS}


class _Result(NamedTuple):
    """The summary of one history."""

    seed: int
    violation: str
    command: str
    events: int
    operations: int


def main(arguments: list[str]) -> int:
    """Runs histories. The exit status is 0 if all passed."""
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description="Simulated histories of a cluster.")
    parser.add_argument("--seed", type=int, help="replay one history")
    parser.add_argument("--seeds", type=int, default=20, help="how many histories (20)")
    parser.add_argument("--start", type=int, default=1, help="the first seed (1)")
    parser.add_argument("--jobs", type=int, default=1, help="how many processes share the histories (1)")
    parser.add_argument("--tail", type=int, default=200, help="how many events of a replayed history to show (200)")
    parser.add_argument("--atomic", action="store_true", help="add atomic queries, and check their serializability")
    parser.add_argument("--bug", choices=BUGS, metavar="NAME", help="inject a bug of tests/sim/mutations.py")
    options = parser.parse_args(arguments)
    if options.seed is not None:
        outcome = _run(options, options.seed)
        sys.stdout.write("\n".join(outcome.lines[-options.tail :]) + "\n" + _summary(outcome) + "\n")
        return 1 if outcome.violation else 0
    return _run_many(range(options.start, options.start + options.seeds), options)


def _run(options: argparse.Namespace, seed: int) -> Outcome:
    with BUGS[options.bug].applied() if options.bug else nullcontext():
        return run_seed(seed, kind=TransactionSimulation if options.atomic else Simulation)


def _run_many(seeds: range, options: argparse.Namespace) -> int:
    began = time.monotonic()
    done = failed = events = operations = 0
    for result in _results(seeds, options):
        done += 1
        events += result.events
        operations += result.operations
        if result.violation:
            failed += 1
            sys.stdout.write(f"seed {result.seed}: {result.violation}\n  replay: {result.command}\n")
        if done % REPORT_EVERY == 0 and done < len(seeds):
            sys.stdout.write(f"{done} of {len(seeds)} histories, {failed} failed\n")
        sys.stdout.flush()
    sys.stdout.write(
        f"{done - failed} histories held, {failed} failed"
        f" ({events} events, {operations} operations, {time.monotonic() - began:.1f} s)\n"
    )
    return 1 if failed else 0


def _results(seeds: range, options: argparse.Namespace) -> Iterator[_Result]:
    if options.jobs == 1:
        yield from map(partial(_result, options), seeds)
    else:
        with ProcessPoolExecutor(options.jobs) as pool:
            yield from pool.map(partial(_result, options), seeds, chunksize=10)


def _result(options: argparse.Namespace, seed: int) -> _Result:
    outcome = _run(options, seed)
    command = (
        outcome.command + (" --atomic" if options.atomic else "") + (f" --bug {options.bug}" if options.bug else "")
    )
    return _Result(seed, outcome.violation, command, outcome.events, outcome.operations)


def _summary(outcome: Outcome) -> str:
    return (
        f"seed {outcome.seed}: {outcome.violation or 'held'} ({outcome.events} events, {outcome.operations} operations,"
        f" {outcome.elections} elections, {outcome.committed} entries committed,"
        f" {outcome.states_compared} states compared, digest {outcome.digest})\nfaults: {outcome.faults}"
    )
