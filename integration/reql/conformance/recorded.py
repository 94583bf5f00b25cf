"""Runs the files of `queries/`, each in a database of its own, and records or checks the answers."""

from pathlib import Path

from rethinkdb import ast, errors, net, r

from integration.reql.conformance import answers, corpus, report, session

QUERIES = Path(__file__).with_name("queries")
ANSWERS = Path(__file__).with_name("recorded_answers")
DIFFERENT = report.exceptions("different answer")


def term(number: int, *arguments, **options) -> ast.RqlQuery:
    """A term by its number in the protocol, so that cases can send what the driver would refuse."""
    query = ast.RqlMethodQuery(*arguments, **options)
    query.term_type = number
    query.statement = f"term_{number}"
    return query


class CorpusRun:
    """Runs the cases of one query file."""

    def __init__(self, file: corpus.QueryFile, port: int, urls: dict[str, str]):
        self.file = file
        self.db_name = f"golden_{file.name}"
        self.db = r.db(self.db_name)
        self.session = session.Session(port, db=self.db_name, json_decoder=answers.WireDecoder)
        self.names = {text: f"<{name}>" for name, url in urls.items() for text in (url, url.removeprefix("http://"))}
        tables = {name: self.db.table(name) for name in file.tables}
        self.scope = {"r": r, "db": self.db, "term": term, "fetch": session.fetch, **urls, **tables}

    def run(self):
        """Yields each case with the answers to its steps."""
        with session.time_limit(f"the setup of {self.file.name}"):
            self._set_up()
        for case in self.file.cases:
            with session.time_limit(f"{self.file.name}: {case.query}"):
                self._refresh()
                scope = dict(self.scope)
                found = [self._answer(step, case, scope) for step in case.steps]
            yield case, found
        with session.time_limit(f"the cleanup of {self.file.name}"):
            self.session.run(r.db_drop(self.db_name))
        self.session.close()

    def _set_up(self):
        server = self.session.connection().server()
        self.names[server["name"]] = "<server>"
        self.session.run(r.db_create(self.db_name))
        self._make_tables()

    def _make_tables(self):
        for name, spec in self.file.tables.items():
            self.session.run(self.db.table_create(name, primary_key=spec.get("primary_key", "id")))
            for index in spec.get("indexes", ()):
                self.session.run(eval(index, self.scope))
            self.session.run(self.db.table(name).index_wait())
        self._fill_tables()

    def _fill_tables(self):
        for name, spec in self.file.tables.items():
            table = self.db.table(name)
            self.session.run(table.delete(durability="soft"))
            if rows := spec.get("rows"):
                rows = eval(rows, self.scope) if isinstance(rows, str) else rows
                written = self.session.run(table.insert(rows, durability="soft"))
                if written["errors"]:
                    raise RuntimeError(f"cannot fill {name}: {written['first_error']}")

    def _refresh(self):
        if self.file.fresh == "tables":
            for name in self.session.run(self.db.table_list()):
                self.session.run(self.db.table_drop(name))
            self._make_tables()
        elif self.file.fresh == "rows":
            self._fill_tables()

    def _answer(self, step: corpus.Step, case: corpus.Case, scope: dict) -> dict:
        ast.Func.nextVarId = 1  # so that names of variables in messages don't depend on earlier cases
        options = {**answers.FORMATS, **eval(f"dict({case.directives.get('run', '')})", scope)}
        try:
            result = eval(step.source, scope)
            if isinstance(result, ast.RqlQuery):
                result = result.run(self.session.connection(case.directives.get("user", "admin")), **options)
            if step.variable:
                scope[step.variable] = result
            if not isinstance(result, net.Cursor):
                answer = answers.from_value(result)
            elif step.variable:
                answer = answers.from_open_cursor()
            else:
                answer = answers.from_cursor(result)
        except errors.ReqlError as error:
            if not answers.is_from_server(error):
                raise
            if step.variable and step is not case.steps[-1]:  # the next steps need it
                raise RuntimeError(f"{step.source} failed: {error}") from None
            answer = answers.from_error(error)
        return answers.prepare(answers.normalize(answer, self.names), case.directives)


def check_file(file: corpus.QueryFile, port: int, urls: dict[str, str]) -> report.FileReport:
    recorded = corpus.read_answers(ANSWERS / f"{file.name}.json")
    results = report.FileReport(file.name)
    for case, found in CorpusRun(file, port, urls).run():
        reason = compare(recorded.get(case.query), found, case)
        status = report.FAIL if reason else report.PASS
        if known := DIFFERENT.get(f"{file.name}: {case.query}"):
            status, reason = (report.SKIP, known) if reason else (report.FAIL, "remove it from exceptions.yaml")
        results.results.append(report.Result(case.number, case.query, status, reason))
    return results


def compare(expected: list | None, found: list, case: corpus.Case) -> str:
    """Describes the first difference in the answers to a case's steps, or returns ""."""
    if expected is None:
        return "no answer is recorded: run `python -m integration.reql.conformance record`"
    for number, (recorded, answer) in enumerate(zip(expected, found, strict=True), 1):
        if reason := answers.difference(recorded, answer, "approx" in case.directives):
            step = f"step {number}: " if len(expected) > 1 else ""
            error = (
                f" ({answer['error']}: {answer['message']})" if "error" in answer and "error" not in recorded else ""
            )
            return step + reason + error
    return ""


def record_file(file: corpus.QueryFile, port: int, urls: dict[str, str]) -> report.FileReport:
    with r.connect("127.0.0.1", port) as conn:
        version = r.db("rethinkdb").table("server_status")[0]["process"]["version"].run(conn)
    recorded = [(case.query, found) for case, found in CorpusRun(file, port, urls).run()]
    corpus.write_answers(ANSWERS / f"{file.name}.json", version, recorded)
    return report.FileReport(file.name, [report.Result(case.number, case.query, report.PASS) for case in file.cases])
