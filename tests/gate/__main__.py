"""Usage: python -m tests.gate TARGET PART SEED [PYTEST OPTIONS]. The Makefile calls this."""

import os
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from click import echo

from tests import stages
from tests.gate.inputs import Tree, describe_tree
from tests.gate.runner import Runner


def run_gate(part, options):
    if options or os.environ.get("PYTEST_ADDOPTS"):
        sys.exit(
            "The gate takes no ARGS and no PYTEST_ADDOPTS, since they would change what its results mean. "
            "Use pytest or `make check`."
        )
    tree = Tree()
    known = stages.test_all(tree.seed)
    if not (selected := [stage for stage in known if part in ("", stage.name)]):
        sys.exit(f"IN must name a stage: {', '.join(stage.name for stage in known)}.")
    runner = Runner(Path("build/gate"), tree)
    for stage in selected:
        runner.run(stage)
    echo(f"Tree: {describe_tree()}. Stages: {f'only {part}' if part else 'all'}.")
    return runner.report(selected, checks_asserts=not part)


def run_once(selected, options):
    if not (selected := [stage for stage in selected if stage.jobs]):
        sys.exit("IN must name a folder or file with tests, such as `backup` or `wal/test_writer.py`.")
    with TemporaryDirectory() as directory:
        runner = Runner(Path(directory))
        for stage in selected:
            runner.run(stage._replace(command=(*stage.command, *options)) if stage.files else stage)
        return runner.report(selected)


def main(target, part, seed, *options):
    if target == "test-all":
        return run_gate(part, options)
    return run_once(stages.test(part) if target == "test" else stages.check(part, seed), options)


if __name__ == "__main__":
    try:
        sys.exit(not main(*sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit("Interrupted.")
