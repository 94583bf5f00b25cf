"""Requests and bytes of log archiving on S3: python -m benchmarks.archiving simulate|real.

`simulate` and `real` exit with 1 if a figure exceeds its limit.
"""

import tempfile
from collections.abc import Mapping
from pathlib import Path

import click

from benchmarks.archiving import real_s3
from benchmarks.archiving.simulation import DAY_S, Costs, Simulation
from benchmarks.tables import print_columns, print_row
from rewinddb.backup.vault_requests import ArchiveReady, SegmentRewritten

MAX_IDLE_REQUESTS_PER_S = 0.5
MAX_REQUESTS_PER_SEGMENT = 5
MAX_AMPLIFICATION = 4
START = "with the start"
METHODS = ("PUT", "LIST", "GET", "HEAD", "DELETE")
LATENCY_S = 0.03
COLUMNS = ("period", "requests/s", "per segment", "sent", "fetched", "names listed/min", "lag", "objects", "CPU/min")


def report(periods: Mapping[str, Costs]) -> None:
    """The limits do not apply to START, which lists the whole vault."""
    click.echo(f"| {' | '.join((*COLUMNS, *(f'{method}/s' for method in METHODS)))} |")
    exceeded = []
    for name, costs in periods.items():
        counts, minutes = costs.counts, costs.seconds / 60
        segments, log = (counts["segments"], counts["log"]) if counts["segments"] > minutes else (0, 0)  # else idle
        cells = [name, f"{costs.requests / costs.seconds:.2f}"]
        cells += [f"{costs.requests / segments:.2f}" if segments > costs.seconds / 2 else ""]
        cells += [f"{counts[what] / log:.2f}x" if log else "" for what in ("sent", "fetched")]
        cells += [f"{counts['listed'] / minutes:.0f}", f"{costs.max_lag_s:.2f} s", str(costs.objects)]
        cells += [f"{1000 * costs.cpu_s / minutes:.0f} ms" if costs.cpu_s else ""]
        click.echo(f"| {' | '.join((*cells, *(f'{counts[method] / costs.seconds:.3f}' for method in METHODS)))} |")
        quiet_s = max(costs.seconds - segments, 0)
        if name == START:
            continue
        if costs.requests > MAX_REQUESTS_PER_SEGMENT * segments + MAX_IDLE_REQUESTS_PER_S * quiet_s or (
            log and max(counts["sent"], counts["fetched"]) > MAX_AMPLIFICATION * log
        ):
            exceeded.append(name)
    if exceeded:
        raise click.ClickException(f"Over the limits: {', '.join(exceeded)}.")


def _simulate(
    period_s: int, periods: int, rate: int, hours: float, age: float, latency: float, no_delete: bool = False
) -> Simulation:
    with tempfile.TemporaryDirectory() as directory:
        # Even an idle server has a first entry.
        simulation = Simulation(
            Path(directory), lambda second: rate * (second % DAY_S < hours * 3600) or int(second == 1), latency
        )
        simulation.s3.refuses = lambda method, key: no_delete and method == "DELETE"
        if age:
            simulation.age(age, rate)
        simulation.run(periods * period_s + 1, period_s)
    if errors := [event for event in simulation.events if not isinstance(event, ArchiveReady | SegmentRewritten)]:
        raise click.ClickException(f"The archiver reported {errors[0]}.")
    return simulation


@click.group()
def main() -> None:
    pass


@main.command()
@click.option("--days", default=30.0, show_default=True, help="Simulated time.")
@click.option("--rate", default=1000, show_default=True, help="Bytes of log a second, after compression; 0 for none.")
@click.option("--hours", default=1.0, show_default=True, help="Hours with writes each day.")
@click.option("--age", default=0.0, help="Begin with the names of the segments of so many earlier days.")
@click.option("--latency", default=LATENCY_S, show_default=True, help="Seconds per request.")
@click.option("--periods", default=6, show_default=True, help="Lines of the report.")
@click.option("--no-delete", is_flag=True, help="The store refuses all deletions.")
def simulate(days: float, rate: int, hours: float, age: float, latency: float, periods: int, no_delete: bool) -> None:
    """Runs the archiver against a simulated store and clock."""
    period_s = int(days * DAY_S / periods)
    simulation = _simulate(period_s, periods, rate, hours, age, latency, no_delete)
    names = [START if age and at == 1 else f"until hour {at * period_s / 3600:.1f}" for at in range(1, periods + 1)]
    report(dict(zip(names, simulation.costs, strict=True)))


@main.command("costs")
@click.option("--scale", default=1.0, help="A factor for the simulated time.")
def steady_costs(scale: float) -> None:
    """Prints the costs of the steady state at three rates of writes."""
    print_columns(
        "Log after compression", "Requests a second", "Of these, PUT or LIST", "Bytes sent ÷ log", "Bytes fetched ÷ log"
    )
    for label, rate, period_s, periods, age in (
        ("None", 0, 7200, 3, 0),
        ("1 KB/s", 1000, 7200, 3, 0),
        ("1 MB/s", 10**6, 864, 2, 30),
    ):
        last = _simulate(int(period_s * scale), periods, rate, 24, age * scale, LATENCY_S).costs[-1]
        traffic = (last.counts[what] / last.counts["log"] if rate else "" for what in ("sent", "fetched"))
        print_row(
            label, last.requests / last.seconds, (last.counts["PUT"] + last.counts["LIST"]) / last.seconds, *traffic
        )


@main.command()
@click.argument("endpoint")
@click.argument("bucket")
@click.option("--minutes", default=15.0, show_default=True, help="Parts of merges are deleted from the twelfth on.")
def real(endpoint: str, bucket: str, minutes: float) -> None:
    """Runs real servers against an S3 server at an http:// ENDPOINT, and leaves two vaults in BUCKET.

    The credentials are taken from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    """
    report(real_s3.measure(endpoint, bucket, 60 * minutes))


if __name__ == "__main__":
    main()
