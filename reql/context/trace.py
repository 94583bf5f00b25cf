"""The task tree in which a profiled query records its timings."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, NotRequired, TypedDict

from rewinddb.model.clocks import WallClock

MAX_NOTES: Final = 100  # in one task, since a function may decide differently for each row

ProfileTask = TypedDict(
    "ProfileTask",
    {
        "description": str,
        "duration(ms)": float,
        "sub_tasks": list["ProfileTask"],
        "table": NotRequired[str],
        "index": NotRequired[str],
        "rows": NotRequired[int],
    },
)


class Trace:
    """The task tree of one query. `tasks` holds the subtasks of the current task, or the top-level tasks.

    `is_sent` once the first batch is complete, after which reads are not timed.
    """

    __slots__ = ("_now_s", "is_sent", "tasks")

    def __init__(self, now_s: WallClock) -> None:
        self._now_s = now_s
        self.is_sent = False
        self.tasks: list[ProfileTask] = []

    @contextmanager
    def task(self, description: str) -> Iterator[None]:
        """Records the enclosed code as a task."""
        outer, self.tasks = self.tasks, []
        began_s = self._now_s()
        try:
            yield
        finally:
            outer.append(_task(description, self._now_s() - began_s, self.tasks))
            self.tasks = outer

    def note(self, description: str) -> None:
        """Records a decision as a task without a duration, unless the current task has it already."""
        if len(self.tasks) < MAX_NOTES and all(task["description"] != description for task in self.tasks):
            self.tasks.append(_task(description, 0.0, []))

    def access(
        self, description: str, table: str, index: str | None, work: Callable[[], Any]
    ) -> tuple[Any, ProfileTask]:
        """Times `work` and returns (result, task). Accesses of one kind share a task, as there may be one per row."""
        began_s = self._now_s()
        result = work()
        spent_s = self._now_s() - began_s
        for task in self.tasks:
            if task["description"] == description and task.get("table") == table and task.get("index") == index:
                task["duration(ms)"] += spent_s * 1000
                return result, task
        task = _task(description, spent_s, [])
        task["table"], task["rows"] = table, 0
        if index is not None:
            task["index"] = index
        self.tasks.append(task)
        return result, task


def _task(description: str, spent_s: float, inner: list[ProfileTask]) -> ProfileTask:
    return {"description": description, "duration(ms)": spent_s * 1000, "sub_tasks": inner}
