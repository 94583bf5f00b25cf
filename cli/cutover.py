"""`rewinddb follow --cut-over`, `--cut-back` and `--finish`: who owns the data, and who answers the clients.

One rule: nothing is begun before all that would be in its way, or would be harmed, was told with its remedy.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NoReturn

from rewinddb.cli.admin_client import AdminClient, JobFailed
from rewinddb.cli.output import EXIT_FAILED, EXIT_OK, Output

CUT_OVER: Final = "cut_over"
CUT_BACK: Final = "cut_back"
FINISH: Final = "finish"

TITLES: Final = {CUT_OVER: "cutting over", CUT_BACK: "cutting back", FINISH: "finishing"}
SUCCESS_MESSAGES: Final = {
    CUT_OVER: (
        "This cluster owns the data now, and answers the clients. They waited for {held_ms} ms.",
        "Changes are written back to the source: `rewinddb follow --cut-back` lets it take over again, and "
        "`rewinddb follow --finish` ends that.",
    ),
    CUT_BACK: (
        "The source owns the data again, and answers the clients. They waited for {held_ms} ms.",
        "It is followed as before.",
    ),
    FINISH: (
        "Nothing is written back any more, and the former source can be stopped.",
        "Take `driver.upstream` and `sources` out of the settings: they have no effect any more.",
    ),
}

Row = dict[str, Any]


def run_cutover_action(
    client: AdminClient, output: Output, action: str, is_dry_run: bool, is_accepted: bool, max_pause_ms: int | None
) -> NoReturn:
    """Does it, or only says what is in the way."""
    asked: Row = {"action": action, "dry_run": is_dry_run, "accept": is_accepted}
    if max_pause_ms is not None:
        asked["max_pause_ms"] = max_pause_ms
    try:
        row = client.run_job("cut_overs", asked, TITLES[action], output.show_progress)
    except JobFailed as error:
        if error.row["phase"] != "checking" or not error.row["problems"]:
            raise
        row = error.row
    if is_dry_run or row["error"]:
        problems = row["problems"]
        blocking = [problem for problem in problems if problem["fatal"] or not is_accepted]
        output.done(format_problems(problems, is_accepted), row, EXIT_FAILED if blocking else EXIT_OK)
    output.done([line.format(held_ms=row["held_ms"]) for line in SUCCESS_MESSAGES[action]], row)


def format_problems(problems: Sequence[Row], is_accepted: bool) -> list[str]:
    """The problems, first those that nobody can accept."""
    fatal = [problem for problem in problems if problem["fatal"]]
    others = [problem for problem in problems if not problem["fatal"]]
    lines = []
    if fatal:
        lines += ["In the way:", *_format_items(fatal)]
    if others:
        lines += [
            "Accepted with --yes:" if is_accepted else "To be looked at, or accepted with --yes:",
            *_format_items(others),
        ]
    return lines or ["Nothing is in the way."]


def _format_items(problems: Sequence[Row]) -> list[str]:
    return [line for problem in problems for line in (f"  - {problem['message']}", f"    {problem['remedy']}")]
