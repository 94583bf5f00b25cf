"""Runs files of cases in parallel, and prints their results."""

import multiprocessing
import os
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

import click
import yaml

PASS, FAIL, SKIP = "pass", "fail", "skip"
EXCEPTIONS = yaml.safe_load(Path(__file__).with_name("exceptions.yaml").read_text(encoding="utf-8"))


def exceptions(kind: str) -> dict[str, str]:
    """The reason for each case in a section of `exceptions.yaml`."""
    return {case: reason for reason, cases in EXCEPTIONS[kind].items() for case in cases}


@dataclass
class Result:
    """The outcome of one case; `where` is a line number or a case's number."""

    where: int
    source: str
    status: str
    reason: str = ""


@dataclass
class FileReport:
    name: str
    results: list[Result] = field(default_factory=list)


def run_files(run, files):
    """Yields `run(file)` for each file. Each gets a process, since the driver and the time limit have global state."""
    for needs_whole_server, jobs in ((False, os.cpu_count()), (True, 1)):
        with multiprocessing.Pool(jobs, maxtasksperchild=1) as pool:
            yield from pool.imap(run, [file for file in files if file.needs_whole_server == needs_whole_server])


def print_reports(reports) -> bool:
    """Returns whether some cases ran and none failed."""
    totals, skipped = Counter(), Counter()
    for report in reports:
        counts = Counter(result.status for result in report.results)
        totals += counts
        click.echo(f"{report.name} {counts[PASS]}/{counts[PASS] + counts[FAIL]}")
        for result in report.results:
            if result.status == FAIL:
                click.echo(f"  FAILED {report.name}:{result.where}: {' '.join(result.source.split())}")
                click.echo(f"         {result.reason}")
            elif result.status == SKIP:
                skipped[result.reason] += 1
    for reason, count in skipped.items():
        click.echo(f"{count} skipped: {reason}")
    click.echo(f"{totals[PASS]} passed, {totals[FAIL]} failed, {totals[SKIP]} skipped")
    return bool(totals[PASS]) and not totals[FAIL]
