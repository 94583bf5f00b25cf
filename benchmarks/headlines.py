"""The README's figures and chart, derived from the tables that the benchmarks print."""

import textwrap
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from benchmarks.deployed import GETS, INSERTS
from benchmarks.load.workloads import WORKLOADS
from benchmarks.scale.serving import RETHINKDB, REWINDDB

Rows = Mapping[str, Mapping[str, str]]

CHART: Final = "docs/throughput.svg"
CHARTED: Final = ("get", "changefeed", "ycsb_a", "insert", "get_all", "connect", "range")
COLORS: Final = {REWINDDB: "#2563eb", RETHINKDB: "#a3aab5"}


def _rate(row: Mapping[str, str], product: str = REWINDDB) -> float:
    return float(row[f"per s: {product}"].replace(",", ""))


def _ratio(row: Mapping[str, str]) -> float:
    """The ratio of rates, or 0 without RethinkDB. A table's own ratio may be that of CPU times."""
    return _rate(row) / _rate(row, RETHINKDB) if row.get(f"per s: {RETHINKDB}") else 0


def speed_row(setup: str, rows: Rows, gets: str, writes: str) -> str:
    """A line of the README's table: two workloads' rates, to three digits, how many workloads win, and the worst."""

    def cell(text: str, label: str) -> str:
        return f"{text} ({ratio:.1f}x)" if (ratio := _ratio(rows[label])) else text

    rates = [cell(f"{float(f'{_rate(rows[label]):.3g}'):,.0f}", label) for label in (gets, writes)]
    ratios = {label: _ratio(row) for label, row in rows.items() if _ratio(row)}
    compared = ["", ""]
    if ratios:
        worst = min(ratios, key=ratios.__getitem__)
        compared = [f"{sum(ratio > 1 for ratio in ratios.values())} of {len(ratios)} workloads", cell(worst, worst)]
    return f"| {' | '.join([setup, *rates, *compared])} |"


def summary(rows_of: Callable[[str], Rows]) -> str:
    """The README's figures. `rows_of` returns the manual's table for a part of `report`."""
    gets, inserts = WORKLOADS["get"].label, WORKLOADS["insert"].label
    lines = [
        "| Setup | Gets per s | Durable writes per s | Faster than RethinkDB in | Worst result |",
        "| --- | --- | --- | --- | --- |",
        speed_row("Three members, TLS, encrypted vault", rows_of("deployed"), GETS.label, INSERTS.label),
        speed_row("One server, data in memory", rows_of("throughput"), gets, inserts),
        speed_row("Data ten times the cache, slow disk", rows_of("beyond_cache"), "get", "update"),
        "",
        textwrap.fill(f"{_recovery(rows_of('recovery'))} {_busy_day(rows_of('busy_day'))}", 120),
    ]
    return "\n".join(lines)


def _busy_day(rows: Rows) -> str:
    column, seconds = list(rows["`writes`"].items())[2]
    return f"Finding a bad query among {column.partition(':')[0]} takes {float(seconds):.1f} CPU seconds."


def _recovery(rows: Rows) -> str:
    def largest(label: str) -> str:
        return list(rows[label].values())[-1]

    return (
        f"A server restores {largest('rows')} rows of 1 KB without secondary indexes in "
        f"{largest('into the running server, without indexes')}. During a bulk load, a write reaches the vault within "
        f"{largest('archive lag, longest')}."
    )


def draw_chart(rows: Rows, path: Path) -> None:
    import matplotlib
    from matplotlib.figure import Figure

    matplotlib.rcParams.update(
        {"svg.hashsalt": "throughput", "svg.fonttype": "none", "font.sans-serif": ["DejaVu Sans"]}
    )
    shown = sorted((rows[WORKLOADS[name].label] for name in CHARTED), key=_rate, reverse=True)
    products = [product for product in COLORS if f"per s: {product}" in shown[0]]
    figure = Figure(figsize=(8, 3.8), layout="constrained")
    axes, height = figure.subplots(), 0.8 / len(products)
    for at, product in enumerate(products):
        positions = [line - 0.4 + (at + 0.5) * height for line in range(len(shown))]
        bars = axes.barh(
            positions, [_rate(row, product) for row in shown], height, color=COLORS[product], label=product
        )
        axes.bar_label(bars, fmt="{:,.0f}", padding=3, fontsize=8)
    axes.set_yticks(range(len(shown)), [row["workload"].replace("`", "") for row in shown], fontsize=9)
    axes.set_xticks([])
    axes.invert_yaxis()
    axes.margins(x=0.1, y=0.02)
    axes.tick_params(length=0)
    axes.spines[["top", "right", "bottom"]].set_visible(False)
    axes.set_title("Operations per second, with data in memory", loc="left", fontsize=10)
    axes.legend(frameon=False, loc="lower right")
    figure.savefig(path, metadata={"Date": None})
