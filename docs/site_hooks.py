"""MkDocs hooks for what the site needs and MkDocs has no setting for."""

import re
from pathlib import Path

from mkdocs.exceptions import PluginError

EDITS = {
    "this.field('title');": "this.field('title', {boost: 10});",
    "this.add(doc);": "this.add(doc, {boost: /DESIGN|decisions|CONTRIBUTING|CHANGELOG/.test(doc.location) ? 0.2 : 1});",
}


def on_page_content(html, **_):
    """Shows an escaped pipe in a table's code as a pipe, as code hosts do."""
    return re.sub(r"<td>.*?</td>", lambda cell: cell[0].replace("\\|", "|"), html)


def on_post_build(config):
    """Makes the search rank headings above text, and the user's manual above design notes."""
    worker = Path(config.site_dir, "search/worker.js")
    script = worker.read_text(encoding="utf-8")
    for old, new in EDITS.items():
        if old not in script:
            raise PluginError(f"{worker} lacks `{old}`: adapt {__file__} to this version of MkDocs.")
        script = script.replace(old, new)
    worker.write_text(script, encoding="utf-8")
