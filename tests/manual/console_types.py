"""Renders the console's TypeScript types from the server's structs. `make docs` writes them to TYPES_FILE."""

import re

from msgspec import UNSET, inspect

from rewinddb.backup.service.documents import BackupJob, ScheduleDocument, TaskJob, VaultDocument
from rewinddb.backup.service.scheduler import ScheduleStatus
from rewinddb.backup.service.succession.service import SuccessionRow
from rewinddb.backup.service.vault_inventory import VaultStatus
from rewinddb.backup.vault_requests import DrillReport
from rewinddb.branches.diff.report import BranchDiff
from rewinddb.branches.table import BranchRow
from rewinddb.history.erasure.request import ErasureJob
from rewinddb.history.queries.activity import ActivityReport
from rewinddb.history.queries.diff import DiffReport
from rewinddb.history.queries.restore_jobs import DocumentHistory
from rewinddb.history.queries.write_search import WritesReport
from rewinddb.history.restore.request import RestoreJob
from rewinddb.history.tables import ActivityRevision
from rewinddb.history.undo.conflict_files import ConflictPage
from rewinddb.history.undo.request import UndoJob
from rewinddb.migration.cutover.steps import CutoverJob
from rewinddb.migration.replication.status import SourceStatus
from rewinddb.proxy.web.http_session import SessionState
from rewinddb.reql.context.index_suggestion import IndexSuggestion
from rewinddb.reql.context.trace import ProfileTask
from rewinddb.reql.terms.indexes import IndexStatusRow
from rewinddb.reql.terms.types import TableInfoRow
from rewinddb.server.alerts.documents import AlertTarget, TargetStatus
from rewinddb.server.cluster.invitations import InvitationRow
from rewinddb.server.cluster.members_tables import MemberRow
from rewinddb.server.jobs.documents import EventRow
from rewinddb.server.jobs.queue import JobDocument
from rewinddb.server.monitoring.issues import IssueRow
from rewinddb.server.monitoring.jobs_table import QueryJobRow
from rewinddb.server.monitoring.query_stats_table import QueryStatsRow
from rewinddb.server.monitoring.recent_log import LogRow
from rewinddb.server.monitoring.stats import ClusterStatsRow, RateHistoryRow, TableStatsRow
from rewinddb.server.system_tables.permissions import PermissionRow
from rewinddb.server.system_tables.schema_violations import SchemaViolations
from rewinddb.server.system_tables.servers import ServerStatusRow
from rewinddb.server.system_tables.table_config import TableConfigRow
from rewinddb.server.system_tables.users import UserRow

TYPES_FILE = "console/src/reql/rows.ts"

STRUCTS = (
    ActivityReport,
    ActivityRevision,
    AlertTarget,
    BackupJob,
    BranchDiff,
    BranchRow,
    ClusterStatsRow,
    ConflictPage,
    CutoverJob,
    DiffReport,
    DocumentHistory,
    DrillReport,
    ErasureJob,
    EventRow,
    IndexStatusRow,
    IndexSuggestion,
    InvitationRow,
    IssueRow,
    JobDocument,
    LogRow,
    MemberRow,
    PermissionRow,
    ProfileTask,
    QueryJobRow,
    QueryStatsRow,
    RateHistoryRow,
    RestoreJob,
    ScheduleDocument,
    ScheduleStatus,
    SchemaViolations,
    ServerStatusRow,
    SessionState,
    SourceStatus,
    SuccessionRow,
    TableConfigRow,
    TableInfoRow,
    TableStatsRow,
    TargetStatus,
    TaskJob,
    UndoJob,
    UserRow,
    VaultDocument,
    VaultStatus,
    WritesReport,
)
"""What the console reads. The types that these contain are rendered too. Rows built as dicts are TypedDicts."""

SCALARS = {
    inspect.AnyType: "unknown",
    inspect.BoolType: "boolean",
    inspect.BytesType: "unknown",
    inspect.FloatType: "number",
    inspect.IntType: "number",
    inspect.NoneType: "null",
    inspect.RawType: "unknown",
    inspect.StrType: "string",
}


def is_optional(info, field):
    """Whether encoding can omit a field of this type."""
    has_default = field.default is not inspect.NODEFAULT or field.default_factory is not inspect.NODEFAULT
    if field.default is UNSET or not (field.required or has_default):
        return True
    return has_default and isinstance(info, inspect.StructType) and info.cls.__struct_config__.omit_defaults


def render(structs=STRUCTS):
    """Returns a module with one interface per struct, as it is encoded: only fields that can be absent are optional."""
    found, interfaces = {}, {}

    def type_of(info):
        match info:
            case inspect.Metadata():
                return type_of(info.type)
            case inspect.UnionType():
                return " | ".join(dict.fromkeys(map(type_of, info.types)))
            case inspect.LiteralType():
                return " | ".join(map(repr, info.values))
            case inspect.EnumType():
                return " | ".join(repr(member.value) for member in info.cls)
            case inspect.CollectionType():
                item = type_of(info.item_type)
                return f"({item})[]" if " | " in item else f"{item}[]"
            case inspect.TupleType():
                return f"[{', '.join(map(type_of, info.item_types))}]"
            case inspect.DictType():
                return f"Record<string, {type_of(info.value_type)}>"
            case inspect.StructType(array_like=True):
                return f"[{', '.join(type_of(field.type) for field in info.fields)}]"
            case inspect.StructType() | inspect.DataclassType() | inspect.TypedDictType():
                name = info.cls.__name__
                if name not in found:
                    found[name] = info.cls
                    interfaces[name] = f"export interface {name} {{\n{''.join(lines_of(info))}}}\n"
                assert found[name] is info.cls, f"two structs that the console reads are named {name}"
                return name
        return SCALARS[type(info)]

    def lines_of(info):
        is_struct = isinstance(info, inspect.StructType)
        if is_struct and info.tag_field:
            yield f"  {info.tag_field}: {info.tag!r};\n"
        for field in info.fields:
            name = field.encode_name if re.fullmatch(r"\w+", field.encode_name) else repr(field.encode_name)
            yield f"  {name}{'?' if is_optional(info, field) else ''}: {type_of(field.type)};\n"

    for info in inspect.multi_type_info(structs):
        type_of(info)
    header = "// Generated by `make docs` from the structs in tests/manual/console_types.py. Do not edit.\n"
    return "\n".join([header, *(interfaces[name] for name in sorted(interfaces))])
