"""The console's query builder produces the queries of the official JavaScript driver."""

import json
import subprocess

import pytest

from integration import DEADLINE_S, ROOT
from integration.kit.javascript import programs  # noqa: F401
from rewinddb.proxy.web.pages import terms_json

pytestmark = pytest.mark.needs("chromedriver", "console packages", "npm")


def test_every_method_matches_the_driver_in_node(programs):  # noqa: F811
    builder = programs / "builder.cjs"
    bundle = ["node_modules/.bin/rolldown", "src/reql/terms.ts", "--format=cjs", f"--file={builder}"]
    subprocess.run(bundle, cwd=ROOT / "console", check=True, timeout=DEADLINE_S)
    request = json.dumps({"builder": str(builder), "terms": json.loads(terms_json()), "seed": 1, "count": 5000})
    output = subprocess.check_output(
        ["node", "explore_terms.js"], input=request.encode(), cwd=programs, timeout=DEADLINE_S
    )
    report = json.loads(output)
    assert sorted(report["differences"], key=len)[:20] == []
    assert report["methods"] > 200
    assert report["compared"] > 25_000
