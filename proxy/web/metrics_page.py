"""Formats the Prometheus metrics for one user."""

from collections.abc import Callable, Iterator
from copy import copy
from functools import partial
from typing import Final

from msgspec import Struct
from prometheus_client import CollectorRegistry, Metric, generate_latest
from prometheus_client.registry import Collector
from prometheus_client.samples import Sample

from rewinddb.model.pacing import MaybeYield, paced
from rewinddb.reql.context.permissions import ADMIN, SYSTEM_DB

MayRead = Callable[[str, str, str], bool]
"""(user, database, table) -> whether the user may read it."""

# Metric label -> the system table whose read permission it requires.
_TABLE_BY_LABEL: Final = {"vault": "vaults", "member": "members", "source": "sources"}

GAUGE_SAMPLES: Final = 128  # formatted in one step; a gauge may have a sample for each table


class MetricsPage(Struct, frozen=True):
    """The metrics of all collectors in `registry`. `may_read` decides which of them a user sees."""

    registry: CollectorRegistry
    may_read: MayRead

    def text(self, user: str, maybe_yield: MaybeYield) -> bytes:
        """Formats the metrics visible to a user. Those of a table, vault or member require read permission on it."""
        parts = []
        for metric in list(self.registry.collect()):
            samples = [one for one in paced(metric.samples, maybe_yield) if self._is_visible(user, one.labels)]
            if metric.samples and not samples:
                continue
            step = GAUGE_SAMPLES if metric.type == "gauge" else len(samples) + 1
            for start in range(0, len(samples) or 1, step):
                text = generate_latest(_MetricPart(metric, samples[start : start + step]))
                parts.append(text.split(b"\n", 2)[2] if start else text)  # HELP and TYPE must not be repeated
                maybe_yield()
        return b"".join(parts)

    def _is_visible(self, user: str, labels: dict[str, str]) -> bool:
        if user == ADMIN:
            return True
        may_read = partial(self.may_read, user)
        if "table" in labels:  # `stats` lists all tables
            return may_read(labels.get("db", ""), labels["table"]) or may_read(SYSTEM_DB, "stats")
        return all(may_read(SYSTEM_DB, table) for label, table in _TABLE_BY_LABEL.items() if label in labels)


class _MetricPart(Collector):
    """Some samples of a metric, in the form that `generate_latest` takes."""

    def __init__(self, metric: Metric, samples: list[Sample]) -> None:
        self._metric = copy(metric)
        self._metric.samples = samples

    def collect(self) -> Iterator[Metric]:
        yield self._metric
