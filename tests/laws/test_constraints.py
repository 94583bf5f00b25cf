"""deploy/constraints.txt pins every dependency. If this fails, run `make constraints`."""

import tomllib
from itertools import chain

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from integration import ROOT


def test_every_dependency_is_pinned_to_a_version_that_it_allows():
    text = (ROOT / "deploy/constraints.txt").read_text(encoding="utf-8")
    assert "://" not in text, "the file must work with any package index"
    pins = [Requirement(line) for line in text.splitlines() if not line.startswith("#")]
    assert {specifier.operator for pin in pins for specifier in pin.specifier} == {"=="}
    config = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    project = config["project"]
    for line in chain(
        config["build-system"]["requires"], project["dependencies"], *project["optional-dependencies"].values()
    ):
        needed = Requirement(line)
        versions = [one.version for pin in pins if pin.name == canonicalize_name(needed.name) for one in pin.specifier]
        assert versions and all(version in needed.specifier for version in versions), line


def test_weekly_run_goes_beyond_every_upper_bound():
    lines = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["dependencies"]
    capped = sorted(
        one.name for one in map(Requirement, lines) if {"<", "=="} & {part.operator for part in one.specifier}
    )
    assert f"CAPPED := {' '.join(capped)}\n" in (ROOT / "tests/searches.mk").read_text(encoding="utf-8")
