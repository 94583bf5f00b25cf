"""The README's figures and chart, derived from the tables that the benchmarks print."""

from __future__ import annotations

from collections.abc import Mapping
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


def _rates(rows: Mapping[str, Mapping[str, str]]) -> str:
    """The rate of each named row, to three digits, with its ratio if RethinkDB was measured."""
    text = " or ".join(f"{float(f'{_rate(row):.3g}'):,.0f} {name}" for name, row in rows.items()) + " per second"
    ratios = " and ".join(f"{float(row['ratio']):.1f}" for row in rows.values() if "ratio" in row)
    return f"{text}, {ratios} times RethinkDB's rate" if ratios else text


def deployed(rows: Rows) -> str:
    """The table's ratio is that of CPU times, so that of the rates is computed here."""

    def by_rate(row: Mapping[str, str]) -> Mapping[str, str]:
        return {**row, "ratio": str(_rate(row) / _rate(row, RETHINKDB))} if "ratio" in row else row

    named = {"point gets": by_rate(rows[GETS.label]), "durable inserts": by_rate(rows[INSERTS.label])}
    return f"Three members with TLS and an encrypted vault handle {_rates(named)}."


def throughput(rows: Rows) -> str:
    named = {"point gets": rows[WORKLOADS["get"].label], "durable inserts": rows[WORKLOADS["insert"].label]}
    return f"With data in memory, a server handles {_rates(named)}."


def beyond_cache(rows: Rows) -> str:
    named = {"gets": rows["get"], "index lookups": rows["lookup"]}
    return f"With data of ten times the cache on a slow disk, it handles {_rates(named)}."


def recovery(rows: Rows) -> str:
    def largest(label: str) -> str:
        return list(rows[label].values())[-1]

    return (
        f"It restores {largest('rows')} rows of 1 KB without secondary indexes in "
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
