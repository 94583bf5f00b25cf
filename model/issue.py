"""An issue: a problem that needs an operator's attention, listed in `current_issues`."""

from dataclasses import dataclass
from typing import Any, Final
from uuid import UUID, uuid5

ISSUES: Final = UUID("c9b12f02-7d0d-44b7-a1d3-7d1f1ea1c8c2")


@dataclass(frozen=True, slots=True)
class Issue:
    """`kind` is the issue type, RethinkDB's where one exists. `about` distinguishes issues of one kind."""

    kind: str
    about: str
    is_critical: bool
    description: str
    info: dict[str, Any]

    @classmethod
    def critical(cls, kind: str, about: str, description: str, info: dict[str, Any]) -> Issue:
        return cls(kind, about, is_critical=True, description=description, info=info)

    @classmethod
    def warning(cls, kind: str, about: str, description: str, info: dict[str, Any]) -> Issue:
        return cls(kind, about, is_critical=False, description=description, info=info)

    @property
    def id(self) -> str:
        """A stable ID, the same on every server for as long as the issue lasts."""
        return str(uuid5(ISSUES, f"{self.kind} {self.about}"))
