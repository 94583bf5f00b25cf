"""Applies the `sources` of the settings file to the source document.

A driver can change the document too, so a setting is applied only when it differs from the previous start.
"""

from collections.abc import Iterable

from msgspec.structs import asdict

from rewinddb.conf.settings import Source
from rewinddb.migration.replication.documents import SourceDocument, SourceSettings
from rewinddb.migration.replication.worker.address import parse_address
from rewinddb.model.documents import replace
from rewinddb.model.errors import BadSetting
from rewinddb.model.selection import Selection


def configured_sources(sources: Iterable[Source]) -> list[SourceSettings]:
    """Validates the sources in the settings file. Raises BadSetting."""
    found = []
    for source in sources:
        parse_address(source.url)
        only = [name.strip() for name in source.only.split(",") if name.strip()]
        Selection.parse(only)
        fields = {name: getattr(source, name) for name in SourceSettings.__struct_fields__}
        found.append(replace(SourceSettings(**fields), only=only))
    if len(found) > 1:
        raise BadSetting("sources: only one source is supported; replicate each cluster to a server of its own")
    return found


def apply_settings(source: SourceDocument | None, settings: SourceSettings) -> SourceDocument | None:
    """Returns the document after a start with these settings, or None if they describe a different source."""
    if source is None:
        return SourceDocument(id=settings.url, configured=settings, **asdict(settings))
    if not isinstance(source.configured, SourceSettings):  # added by a driver, or by an earlier version
        return replace(source, configured=settings) if source.url == settings.url else None
    changes = {name: value for name, value in asdict(settings).items() if value != getattr(source.configured, name)}
    return replace(source, configured=settings, **changes)
