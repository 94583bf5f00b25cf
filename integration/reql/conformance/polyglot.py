"""Runs the files of RethinkDB's polyglot suite. It drops the server's databases and users."""

import os
import sys
import time
from datetime import datetime, timedelta, tzinfo

from rethinkdb import ast, r

from integration.reql.conformance import matchers, report, session
from integration.reql.conformance.polyglot_files import Case, Definition, Skipped, SuiteFile

DB_PREFIX = "conformance_"
BATCH_ROWS = 3  # as in RethinkDB's runner, so that cursors have to continue
IGNORED = report.exceptions("result ignored")
NOT_RUN = report.exceptions("not run")


class Utc(tzinfo):
    """UTC, by the name that the suite uses."""

    def utcoffset(self, dt):
        return timedelta(0)

    def tzname(self, dt):
        return "UTC"

    def dst(self, dt):
        return timedelta(0)


class Pacific(Utc):
    """Pacific daylight time."""

    def utcoffset(self, dt):
        return timedelta(hours=-7)

    def tzname(self, dt):
        return "PDT"

    def dst(self, dt):
        return timedelta(hours=1)


class FileRun:
    """Runs the cases of one file in a database of its own."""

    def __init__(self, suite_file: SuiteFile, port: int):
        self.file = suite_file
        # Files that use the whole server expect what a new one has: a database `test`, also as the default.
        self.db = "test" if suite_file.needs_whole_server else f"{DB_PREFIX}{os.getpid()}"
        self.session = session.Session(port, db=None if suite_file.needs_whole_server else self.db)
        self.scope = {
            "r": r,
            "datetime": datetime,
            "timedelta": timedelta,
            "sys": sys,
            "time": time,
            "UTCTimeZone": Utc,
            "PacificTimeZone": Pacific,
            "fetch": session.fetch,
            "wait": time.sleep,
            "true": True,
            "false": False,
            **matchers.NAMES,
        }
        self.report = report.FileReport(suite_file.name)

    def run(self) -> report.FileReport:
        with session.time_limit(f"the setup of {self.file.name}"):
            self._set_up()
        for entry in self.file.entries:
            with session.time_limit(f"{self.file.name}:{entry.line}"):
                self._run_entry(entry)
        with session.time_limit(f"the cleanup of {self.file.name}"):
            clean_server(self.session, whole=self.file.needs_whole_server, only=self.db)
        self.session.close()
        return self.report

    def _set_up(self):
        clean_server(self.session, whole=self.file.needs_whole_server, only=self.db)
        self.session.run(r.db_create(self.db))
        for index, variable in enumerate(self.file.tables):
            table = r.db(self.db).table(f"table{index}")
            self.session.run(r.db(self.db).table_create(f"table{index}"))
            self.session.run(table.wait(wait_for="all_replicas_ready"))
            self.scope[variable] = table

    def _run_entry(self, entry):
        def reason_in(exceptions):
            return exceptions.get(self.file.name) or exceptions.get(f"{self.file.name}:{entry.line}")

        if reason := entry.reason if isinstance(entry, Skipped) else reason_in(NOT_RUN):
            self._add(entry.line, "", report.SKIP, reason)
            return
        failure = self._attempt(entry)
        if reason := reason_in(IGNORED):
            self._add(entry.line, entry.source, report.SKIP, reason)
        elif failure or isinstance(entry, Case):
            self._add(entry.line, entry.source, report.FAIL if failure else report.PASS, failure)

    def _attempt(self, entry) -> str:
        """Runs a case or a definition. Returns why it failed, or ""."""
        try:
            if isinstance(entry, Definition):
                exec(f"{entry.variable} = {entry.source}", self.scope)
            else:
                self._run_case(entry)
        except Exception as error:
            return f"{type(error).__name__}: {error}"
        return ""

    def _run_case(self, case: Case):
        expected = matchers.Anything() if case.expected is None else eval(case.expected, self.scope)
        result = self._evaluate(case)
        if case.variable and not isinstance(result, Exception):
            self.scope["_result"] = result
            exec(f"{case.variable} = _result", self.scope)  # the variable may be like a['b']
        rules = matchers.Rules(precision=float(case.testopts.get("precision", 0)))
        matchers.check(expected, result, rules)

    def _evaluate(self, case: Case):
        """The answer to a case, or the error that it raised."""
        runopts = {"max_batch_rows": BATCH_ROWS, **{key: self._option(value) for key, value in case.runopts.items()}}
        connection = self.session.connection(user=runopts.pop("user", "admin"), renew="new-connection" in case.testopts)
        self.scope["conn"] = connection
        try:
            result = eval(case.source, self.scope)
            if isinstance(result, r.Cursor):
                result = list(result)
            elif isinstance(result, ast.RqlQuery):
                result = result.run(connection, **runopts)
            if "noreply_wait" in case.testopts:
                connection.noreply_wait()
        except Exception as error:
            return error
        return result

    def _option(self, text: str):
        try:
            return eval(text, self.scope)
        except NameError:
            return text

    def _add(self, *values):
        self.report.results.append(report.Result(*values))


def clean_server(connections: session.Session, whole: bool, only: str) -> None:
    """Drops one database, or with `whole` makes the server's state what the suite starts from."""
    for name in connections.run(r.db_list()):
        if name == only or (whole and name != "rethinkdb"):
            connections.run(r.db_drop(name))
    if not whole:
        return
    system = r.db("rethinkdb")
    all_permissions = {"read": True, "write": True, "config": True, "connect": True}
    for query in (
        system.table("users").filter(r.row["id"] != "admin").delete(),
        system.table("permissions").filter(r.row["user"] != "admin").delete(),
        system.table("_debug_scratch").delete(),
        system.table("users").insert({"id": "test_user", "password": False}),
        system.table("permissions").insert({"id": ["test_user"], "permissions": all_permissions}),
    ):
        connections.run(query)


def run_file(file: SuiteFile, port: int) -> report.FileReport:
    return FileRun(file, port).run()
