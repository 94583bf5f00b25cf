"""Runs many histories, against this build or another one."""

import argparse
import random
import signal
import sys
import time
from collections import Counter
from itertools import count

from integration.backup.stateful.runner import BATCH, DEFAULT_GROUPS, GROUPS, RULES, Report, run_batch
from rewinddb.app.server_process import COMMAND


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m integration.backup.stateful", description=__doc__)
    parser.add_argument("--histories", type=int, default=200, help="how many have to pass, at least")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(1 << 32), help=f"increases by one after each {BATCH} histories"
    )
    parser.add_argument("--program", help="the `rewinddb` executable to test; default: this build")
    parser.add_argument(
        "--rules", nargs="+", choices=[*GROUPS, *RULES], default=DEFAULT_GROUPS, help="groups, or single rules"
    )
    parser.add_argument("--max-failures", type=int, default=1, help="continue with the next seed until so many failed")
    parser.add_argument("--shrink", action="store_true", help="minimize a failing history, which takes minutes")
    return parser.parse_args()


def main():
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the server's data is deleted
    command = [arguments.program] if arguments.program else COMMAND
    report, failures, started_s = Report(), Counter(), time.monotonic()
    for seed in count(arguments.seed):
        try:
            run_batch(command, report, seed, arguments.rules, arguments.shrink)
        except Exception:
            if not report.failures:  # not in a step, so a fault of the test itself
                raise
            failure = min(report.failures, key=lambda failure: len(failure.transcript))
            report.failures.clear()
            failures[failure.kind] += 1
            say(f"\nSeed {seed} fails. Warnings and errors of the server: {failure.server_errors}\n{failure}\n")
        say(f"seed {seed}: {report.passed} histories passed so far, in {time.monotonic() - started_s:.0f} s")
        if report.passed >= arguments.histories or failures.total() >= arguments.max_failures:
            break
    say(f"steps: {dict(report.steps.most_common())}\nfailures: {dict(failures)}")
    return 1 if failures else 0


def say(text):
    print(text, flush=True)  # noqa: T201


if __name__ == "__main__":
    sys.exit(main())
