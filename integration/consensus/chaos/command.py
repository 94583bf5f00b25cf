"""Runs a range of seeds, against this build or another one."""

import argparse
import logging
import multiprocessing
import os
import random
import shutil
import signal
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from integration.consensus.chaos import degradation
from integration.consensus.chaos.faults import KINDS
from integration.consensus.chaos.runner import PATIENCE_S, report, run_seed
from integration.kit.forking.servers import ForkedServers
from rewinddb.app.server_process import COMMAND


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m integration.consensus.chaos", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to run")
    parser.add_argument("--jobs", type=int, default=1, help="how many to run at once; each uses half a core")
    parser.add_argument("--rounds", type=int, default=1, help="how often a seed injects each kind of fault")
    parser.add_argument("--faults", nargs="+", choices=KINDS, default=KINDS, help="the kinds of fault; default: all")
    parser.add_argument(
        "--degraded",
        nargs="*",
        choices=degradation.KINDS,
        help="instead of those faults, inject three slow or partial failures of these kinds; default: all",
    )
    parser.add_argument(
        "--only",
        choices=("client", "logins", "feeds", "cursors", "noreply"),
        default="",
        help="run only this kind of client",
    )
    parser.add_argument("--program", help="the `rewinddb` executable to test; default: this build")
    parser.add_argument("--patience", type=int, default=PATIENCE_S, help="seconds after which a request counts as hung")
    parser.add_argument("--keep-going", action="store_true", help="continue a seed after a wrong answer")
    parser.add_argument("--verbose", action="store_true", help="print the faults, and how often each action ran")
    return parser.parse_args()


def prepare_worker(numbers, count):
    """Gives the process its own ports, as `kit.clusters` does for the workers of pytest."""
    os.environ.update(PYTEST_XDIST_WORKER=f"gw{numbers.get()}", PYTEST_XDIST_WORKER_COUNT=str(count))
    logging.getLogger("rethinkdb.logger").disabled = True  # the driver logs every reset
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    ForkedServers().is_enabled = True  # its templates end with this process


def run(arguments, seed):
    """Returns whether a seed passes. The data and logs of one that fails are kept."""
    folder, start_s = Path(tempfile.mkdtemp(prefix=f"rewinddb-chaos-{seed}-")), time.monotonic()
    command = [arguments.program] if arguments.program else COMMAND
    if arguments.degraded is not None:
        history = degradation.run_seed(seed, folder, arguments.degraded or degradation.KINDS)
    else:
        options = arguments.rounds, arguments.faults, arguments.patience, arguments.keep_going, arguments.only
        history = run_seed(seed, folder, command, *options)
    lines = [f"{report(history)}\nThe servers' data and logs are in {folder}"] if history.violations else []
    if not history.violations:
        shutil.rmtree(folder)
        lines += [
            *(history.events if arguments.verbose else ()),
            f"seed {seed} passes in {time.monotonic() - start_s:.0f} s",
        ]
    if arguments.verbose:
        names = sorted(name for name in history.succeeded | history.unavailable if " on " not in name)
        for name in names:
            counts = f"{history.succeeded[name]} done, {history.unavailable[name]} unavailable"
            lines.append(f"{name}: {counts}  {history.last_errors.get(name, '')}")
    say("\n".join(lines))
    return not history.violations


def main():
    arguments = parse_arguments()
    seeds = range(arguments.seed, arguments.seed + arguments.seeds)
    numbers = multiprocessing.SimpleQueue()
    for number in range(arguments.jobs):
        numbers.put(number)
    with ProcessPoolExecutor(arguments.jobs, initializer=prepare_worker, initargs=(numbers, arguments.jobs)) as workers:
        outcomes = list(workers.map(partial(run, arguments), seeds))
    failed = [seed for seed, is_passed in zip(seeds, outcomes, strict=True) if not is_passed]
    say(f"{len(seeds) - len(failed)} of {len(seeds)} seeds passed" + (f"; failed: {failed}" if failed else ""))
    return 1 if failed else 0


def say(text):
    print(text, flush=True)  # noqa: T201
