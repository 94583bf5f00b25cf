"""An MkDocs hook that makes the site's search rank headings above text, and the user's manual above design notes.

The built-in search has no setting for either, so this edits the script that builds its index.
"""

from pathlib import Path

from mkdocs.exceptions import PluginError

EDITS = {
    "this.field('title');": "this.field('title', {boost: 10});",
    "this.add(doc);": "this.add(doc, {boost: /DESIGN|decisions|CONTRIBUTING|CHANGELOG/.test(doc.location) ? 0.2 : 1});",
}


def on_post_build(config):
    worker = Path(config.site_dir, "search/worker.js")
    script = worker.read_text(encoding="utf-8")
    for old, new in EDITS.items():
        if old not in script:
            raise PluginError(f"{worker} lacks `{old}`: adapt {__file__} to this version of MkDocs.")
        script = script.replace(old, new)
    worker.write_text(script, encoding="utf-8")
