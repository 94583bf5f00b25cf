"""Settings override only the fields of a source that they have changed since the last start."""

import msgspec
import pytest

from rewinddb.conf.settings import Source
from rewinddb.migration.replication.configured_sources import apply_settings, configured_sources
from rewinddb.migration.replication.documents import SourceDocument
from rewinddb.model.documents import replace, to_datum

URL = "rethinkdb://admin@db1"


def configured(**fields):
    [settings] = configured_sources([Source(**{"url": URL, **fields})])
    return settings


def test_changed_settings_override_only_changed_fields():
    source = replace(apply_settings(None, configured(only="shop")), databases=["some"], max_bytes_per_second=5)
    settings = configured(only="shop, logs", url="rethinkdb://admin@db2")

    changed = apply_settings(source, settings)

    assert changed == replace(source, url="rethinkdb://admin@db2", only=["shop", "logs"], configured=settings)
    assert apply_settings(changed, settings) == changed


@pytest.mark.parametrize(("url", "is_same"), [(URL, True), ("rethinkdb://admin@others", False)])
def test_source_added_by_driver_is_kept(url, is_same):
    changed = apply_settings(SourceDocument(id="main", url=URL, only=["shop"]), configured(url=url))

    assert (changed is not None) == is_same
    assert changed is None or changed.only == ["shop"]


def test_setting_unknown_to_previous_version_is_applied():
    stored = to_datum(apply_settings(None, configured()))
    del stored["full_speed"], stored["configured"]["full_speed"]

    assert apply_settings(msgspec.convert(stored, SourceDocument), configured(full_speed=True)).full_speed
