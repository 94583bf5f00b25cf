"""Sources that the settings name, as documents of the system table `sources`.

One rule: a driver may change a source, too. So what the settings say goes only where they say something new.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from rewinddb.conf.settings import Source
from rewinddb.migration.replication.worker.address import parse_address
from rewinddb.model.errors import BadSetting
from rewinddb.model.selection import Selection

Row = dict[str, Any]


def configured_sources(sources: Iterable[Source]) -> list[Row]:
    """The documents of the sources in the settings. Raises BadSetting."""
    documents = []
    for source in sources:
        parse_address(source.url)
        only = [name.strip() for name in source.only.split(",") if name.strip()]
        Selection.parse(only)
        said = {
            "url": source.url,
            "password_file": source.password_file,
            "tls_ca_file": source.tls_ca_file,
            "only": only,
            "max_bytes_per_second": source.max_bytes_per_second,
            "full_speed": source.full_speed,
        }
        documents.append({"id": source.url, **said, "added": None, "databases": [], "configured": said})
    if len(documents) > 1:
        raise BadSetting("sources: there can be one source; name the others' tables on servers of their own")
    return documents


def apply_settings(document: Row, configured: Row) -> Row | None:
    """The document of a source after a start with these settings; None if they are about another one.

    configured: the document of the source in the settings.
    """
    said, before = configured["configured"], document.get("configured")
    if before is None:  # it was added by a driver, or by a version that did not keep this
        return {**document, "configured": said} if document["url"] == said["url"] else None
    changes = {name: value for name, value in said.items() if value != before.get(name)}
    return {**document, **changes, "configured": said}
