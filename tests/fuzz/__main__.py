"""Fuzzes each parser in turn, and exits with 1 if anything was found. Corpus, log and findings are in `.fuzz/NAME/`."""

import argparse
import re
import resource
import shutil
import subprocess
import sys
import time
from pathlib import Path

from tests.fuzz.targets import TARGETS

MEMORY_MB = 1024
HANG_S = 60
INPUT_BYTES = 4096
FINDINGS = ("finding-*", "crash-*", "oom-*", "timeout-*")


def fuzz(name, seconds, directory):
    """Prints a line for the target, and returns whether nothing was found."""
    (directory / "corpus").mkdir(parents=True, exist_ok=True)
    for earlier in findings(directory):  # is tried again first
        earlier.replace(directory / "corpus" / earlier.name)
    options = {
        "max_total_time": seconds,
        "rss_limit_mb": MEMORY_MB,
        "timeout": HANG_S,
        "max_len": INPUT_BYTES,
        "artifact_prefix": f"{directory}/",
        "print_final_stats": 1,
    }
    command = [sys.executable, "-m", "tests.fuzz.worker", name, directory, *(f"-{k}={v}" for k, v in options.items())]
    began_s, cpu_s = time.monotonic(), children_cpu_s()
    with (directory / "log").open("wb") as log:
        code = subprocess.run(command, stdout=log, stderr=log, check=False).returncode
    for scratch in directory.glob("scratch-*"):
        shutil.rmtree(scratch)
    runs = re.search(rb"number_of_executed_units: (\d+)", (directory / "log").read_bytes())
    problems = [path.name for path in findings(directory)] + ([f"exit code {code}"] if code else [])
    print(  # noqa: T201
        f"{name:18}{time.monotonic() - began_s:5.0f} s{children_cpu_s() - cpu_s:5.0f} s of CPU"
        f"{int(runs[1]) if runs else 0:12,} inputs  {', '.join(problems) or 'ok'}",
        flush=True,
    )
    return not problems


def findings(directory):
    return sorted(path for pattern in FINDINGS for path in directory.glob(pattern))


def children_cpu_s():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"any of: {', '.join(TARGETS)} [all]")
    parser.add_argument("--seconds", type=int, default=300, help="for each [300]")
    parser.add_argument("--directory", type=Path, default=Path(".fuzz"))
    given = parser.parse_args()
    if unknown := set(given.names) - set(TARGETS):
        parser.error(f"unknown target: {', '.join(sorted(unknown))}")
    results = [fuzz(name, given.seconds, given.directory / name) for name in given.names or TARGETS]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
