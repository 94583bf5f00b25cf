"""Links incremental base backups to those that they depend on. Does no I/O.

A chain is a full backup and the incremental backups that follow from it. A linked manifest has its `ancestors`, and
each of its incremental tables has its `previous` version, so readers need no further manifests.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from typing import Final

from rewinddb.backup.vaults.format.manifest import ImageManifest

MAX_ANCESTORS: Final = 100  # the most that readers accept; `backup.max_incremental_backups` has the same limit


def link_chains(manifests: Collection[ImageManifest]) -> list[ImageManifest]:
    """Returns the linked manifests, parents first. Omits those whose chain does not lead to a full backup."""
    children = _by_parent(manifests)
    linked = children[None]
    for parent in linked:  # grows during the loop
        linked += filter(None, (link(child, parent) for child in children[parent.image]))
    return linked


def link(image: ImageManifest, parent: ImageManifest) -> ImageManifest | None:
    """Links a manifest to that of its parent, which is already linked. Returns None if the two do not fit."""
    before = {(table.table_id, table.uuid): table for table in parent.tables}
    tables = tuple(
        replace(table, previous=before.get((table.table_id, table.uuid))) if table.is_incremental else table
        for table in image.tables
    )
    fits = parent.cluster_id == image.cluster_id and parent.log_index <= image.log_index
    if not fits or len(parent.chain) > MAX_ANCESTORS or any(one.is_incremental and not one.previous for one in tables):
        return None
    return replace(image, tables=tables, ancestors=parent.chain)


def dependants(manifests: Iterable[ImageManifest], names: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yields (backup, the one of `names` that it depends on, directly or not) for backups outside `names`."""
    children = _by_parent(image for image in manifests if image.image not in names)
    waiting = [(name, name) for name in sorted(names)]
    for name, root in waiting:  # grows during the loop
        for child in children.pop(name, ()):
            yield child.image, root
            waiting.append((child.image, root))


def _by_parent(manifests: Iterable[ImageManifest]) -> defaultdict[str | None, list[ImageManifest]]:
    children: defaultdict[str | None, list[ImageManifest]] = defaultdict(list)
    for manifest in manifests:
        children[manifest.depends_on].append(manifest)
    return children
