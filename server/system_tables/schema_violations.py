"""The `schema_violations` system table, which counts and lists the rows that do not match a proposed schema."""

from typing import Any, Final

from msgspec import Struct

from rewinddb.model.catalog import Table
from rewinddb.model.documents import Row
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.schemas.row_schema import compile_schema
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.table_scan import scan_table
from rewinddb.server.system_tables.table import SystemTable

MAX_PROBLEMS: Final = 20
MAX_KEYS: Final = 1000  # for each problem


class ViolatedRule(Struct):
    problem: str
    rows: int
    keys: list[Any]


class SchemaViolations(Struct):
    """`rows` of the `checked` rows do not match. Each counts once, for its first problem."""

    checked: int
    rows: int
    problems: list[ViolatedRule]


def schema_violations_table() -> SystemTable:
    def row(env: Env, key: Any, identifier_format: str) -> Row:
        table, text = _parse_key(env, key)
        found = _check_rows(env, table, text)
        problems = [{"problem": one.problem, "rows": one.rows, "keys": one.keys} for one in found.problems]
        return {"id": key, "checked": found.checked, "rows": found.rows, "problems": problems}

    return SystemTable("schema_violations", row=row, is_open=True)


def _parse_key(env: Env, key: Any) -> tuple[Table, str]:
    """Requires the same permissions as setting the schema."""
    types = list(map(d.type_name, key)) if isinstance(key, list) else []
    if types not in (["STRING", "STRING", "STRING"], ["STRING", "STRING", "OBJECT"]):
        raise ReqlOpFailedError("A row of `schema_violations` is read with get([database, table, schema]).")
    database_name, table_name, schema = key
    database = env.rows.catalog.databases.get(database_name)
    table = None if database is None else database.tables.get(table_name)
    if table is None:
        raise ReqlOpFailedError(f"Table `{database_name}.{table_name}` does not exist.")
    if env.permissions is not None:
        for permission in ("config", "read"):
            env.permissions.require(permission, table.database, table.uuid)
    return table, schema if isinstance(schema, str) else d.dumps(schema).decode()


def _check_rows(env: Env, table: Table, text: str) -> SchemaViolations:
    schema, checked, failed = compile_schema(text), 0, 0
    rules: dict[str, ViolatedRule] = {}
    for row in scan_table(env.rows, table.table_id):
        checked += 1
        if (problem := schema.problem(row)) is not None:
            failed += 1
            if problem in rules or len(rules) < MAX_PROBLEMS:
                rule = rules.setdefault(problem, ViolatedRule(problem, 0, []))
                rule.rows += 1
                if len(rule.keys) < MAX_KEYS:
                    rule.keys.append(d.loads(row)[table.primary_key])
        env.maybe_yield()
    return SchemaViolations(checked, failed, sorted(rules.values(), key=lambda rule: -rule.rows))
