"""The fuzz targets. Each gives bytes to one parser, and lists valid seeds and the errors that the parser documents.

A target imports its parser when it is created, so that a fuzzing process instruments only what it needs.
"""

import base64
import gzip
import io
import json
import struct
import tarfile
import zlib
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

from rewinddb.model.errors import BadSetting, Corrupt, ReqlError, RewindError, UnfitArchive
from tests.backup.vault_kit import OfflineVault

ROW = {"id": 1, "name": "Zoë", "tags": ["a", 2.5, None, True], "at": {"x": -1e30}}
FUNCTION = [69, [[2, [1]], [24, [[170, [[10, [1]], "a"]], [10, [7]], [2, [1.5, "x"]], {"k": [13, []]}]]]]


@dataclass(frozen=True)
class Target:
    """parsers: each is called with the input, and may return or raise one of `errors`."""

    parsers: list[Callable[[bytes], object]]
    seeds: list[bytes]
    errors: tuple[type[Exception], ...] = ()

    def run(self, data):
        for parse in self.parsers:
            with suppress(*self.errors):
                parse(data)


TARGETS: dict[str, Callable[[Path], Target]] = {}
"""By name. The argument is an empty directory for parsers that read files."""


def target(make):
    TARGETS[make.__name__] = make
    return make


def dumps(value):
    return json.dumps(value, ensure_ascii=False).encode()


def on_text(*parsers):
    return [lambda data, parse=parse: parse(data.decode("utf-8", "replace")) for parse in parsers]


def on_file(path, *parsers):
    def through_file(data, parse):
        path.write_bytes(data)
        return parse(path)

    return [lambda data, parse=parse: through_file(data, parse) for parse in parsers]


def halves(data):
    return data[: len(data) // 2], data[len(data) // 2 :]


@target
def tar(directory):
    from rewinddb.dump.formats.codec import open_decompressed
    from rewinddb.dump.formats.tar_reader import TarReader

    def read(data):
        for member in TarReader(open_decompressed(io.BytesIO(data))):
            member.read(1 << 16)

    def with_checksums(data):
        """Mutations would otherwise end at the checksum of their header."""
        blocks = [bytearray(data[at : at + 512]) for at in range(0, len(data), 512)]
        for block in blocks:
            if block[257:262] == b"ustar":
                block[148:156] = b" " * 8
                block[148:156] = b"%06o\0 " % sum(block)
        return b"".join(blocks)

    seeds = []
    for form in (tarfile.USTAR_FORMAT, tarfile.GNU_FORMAT, tarfile.PAX_FORMAT):
        with tarfile.open(fileobj=(out := io.BytesIO()), mode="w", format=form) as archive:
            member = tarfile.TarInfo("dump/" + "é" * 45 + "/database/table.json")
            member.size = 2
            archive.addfile(member, io.BytesIO(b"[]"))
        seeds.append(out.getvalue()[:3072])
    return Target([lambda data: read(with_checksums(data))], [*seeds, gzip.compress(seeds[0])], (UnfitArchive,))


@target
def dump_metadata(directory):
    from rewinddb.dump.formats import archive_format
    from rewinddb.model.rethinkdb.function_blob import encode_index_function, field_function
    from rewinddb.model.selection import TableName

    name = TableName("d", "t")
    blob = {"$reql_type$": "BINARY", "data": base64.b64encode(encode_index_function(field_function("a"))).decode()}
    index = {"index": "a", "function": blob, "multi": False, "geo": False, "query": "indexCreate('a')"}
    table = {"rows": 1, "bytes": 2, "sha256": "00"}
    seeds = [
        archive_format.encode_info({"primary_key": "id"}, [index], {"function": blob}, {"shards": 1}),
        dumps({"format": 1, "created": "", "server": "", "view": True, "rows": {"d.t": 1}, "log_index": 1}),
        dumps({"format": 1, "tables": {"d.t": table}, "users": [ROW], "permissions": [], "finished": ""}),
    ]
    parsers = [
        lambda data: archive_format.parse_info(data, name).check(name),
        archive_format.parse_contents,
        archive_format.parse_manifest,
    ]
    return Target(parsers, seeds, (UnfitArchive,))


@target
def json_import(directory):
    from rewinddb.dump.formats.json_splitter import json_rows
    from rewinddb.dump.formats.wrapped_rows import unwrap_rows
    from rewinddb.dump.projection import decode_row

    def read(data):
        chunks = filter(None, halves(data))
        rows = [row for batch in json_rows(lambda size: next(chunks, b""), "t.json") for row in batch]
        if len(rows) == 1:
            unwrap_rows(decode_row(rows[0]), "key", "t.json", len)

    values = [[ROW, ROW], {"type": "FeatureCollection", "features": [ROW]}, {"a": {"-NxA0kq3Zt0bWc8yHd0e": ROW}}]
    seeds = [*map(dumps, values), b"[\n%b,\n%b\n]\n" % (dumps(ROW), dumps(ROW)), b'{"a":"\\ud83d\\ude00"}\n{}\n']
    return Target([read], seeds, (UnfitArchive,))


@target
def csv_import(directory):
    from rewinddb.dump.formats.csv_rows import csv_rows
    from rewinddb.dump.formats.text_decoder import TextDecoder

    def read(data):
        chunks = filter(None, halves(data))
        text = TextDecoder(lambda size: next(chunks, b""), "t.csv", note=len)
        return list(csv_rows(text.read, "t.csv", delimiter=None))

    table = 'Title\r\n\r\nid;name, first\r\n1;"Zoë ""Z""\nMüller"\r\n2;a@b.org\r\n'
    seeds = [table.encode(encoding) for encoding in ("utf-8-sig", "utf-16", "cp1252")]
    return Target([read], [*seeds, b"sep=,\na,b\n--,--\n1,2024-01-01\n", "a\n東京\n".encode("cp932")], (UnfitArchive,))


@target
def function_blob(directory):
    from dataclasses import replace

    from rewinddb.model.rethinkdb import function_blob as blobs
    from rewinddb.model.rethinkdb.pretty_query import function_text
    from rewinddb.reql.syntax.ids import Term

    def use(function):
        function.func_term()
        blobs.encode_index_function(function)
        function_text(function, lambda number: Term(number).name if number in set(Term) else f"TERM_{number}")

    def field(number, value):
        return bytes((number << 3, value)) if isinstance(value, int) else bytes((number << 3 | 2, len(value))) + value

    function = replace(blobs.from_func_term(FUNCTION), captured={7: ROW}, implicit_depth=1, implicit=[1])
    datum = field(1, 1) + field(2, field(1, 5) + field(5, field(1, 4) + field(4, b"a")))
    old = field(1, 31) + field(3, datum) + field(4, field(1, b"k") + field(2, datum))
    seeds = [
        blobs.encode_index_function(function),
        blobs.encode_index_function(blobs.FunctionBlob(js_source="1", js_timeout_ms=5)),
        blobs.encode_write_hook(function),
        blobs.INDEX_PREFIX + b"\6\2\2\2" + bytes(7) + struct.pack("<i", len(old)) + old + bytes(6),
    ]
    parsers = [lambda data: use(blobs.decode_index_function(data)), lambda data: use(blobs.decode_write_hook(data))]
    return Target(parsers, seeds, (UnfitArchive,))


@target
def log_payload(directory):
    from rewinddb.model.log import effect
    from rewinddb.model.log.packed_rows import decode_rows, encode_rows, pack_rows

    batches = [
        [(effect.PUT_ROW, 1, b"Sa\0", dumps(ROW)), (effect.DELETE_ROW, 1, b"Sb\0")],
        [(effect.PUT_ROWS, 1, pack_rows([b"Sa\0"], [dumps(ROW)]))],
        [(int(effect.Kind.CREATE_TABLE), 1, "u", "d", "t", "id", {"shards": 1})],
    ]
    parsers = [
        effect.decode,
        effect.has_row_effects,
        effect.time_of,
        lambda data: effect.decode_for_tables(data, {1}),
        decode_rows,
    ]
    return Target(parsers, [*(effect.encode(batch, 5) for batch in batches), encode_rows([b"k"], [b"r"])], (Corrupt,))


@target
def wal_segment(directory):
    from rewinddb.wal import record
    from rewinddb.wal.segment import SegmentHeader, decode_header, parse_name

    head = SegmentHeader(b"log", 1, 0).encode()
    records = [record.Record(record.Kind.SEGMENT, 1, 0, head), record.Record(record.Kind.ENTRY, 1, 1, b"payload")]
    first = b"".join(record.encode(one, 1, 0) for one in records)
    seeds = [first + record.encode(records[1], 1, len(first)) + bytes(40), head]
    parsers = [
        lambda data: record.decode(data, 1),
        lambda data: decode_header(records[0]._replace(payload=data), "file"),
        *on_text(parse_name),
    ]
    return Target(parsers, seeds, (Corrupt,))


@target
def vault_objects(directory):
    from rewinddb.backup.recovery.reading.checkpoints import parse_checkpoint_name
    from rewinddb.backup.vaults.archiving.lease_tokens import parse_token
    from rewinddb.backup.vaults.format import manifest, sealing
    from rewinddb.backup.vaults.format.vault import LABEL

    vault, keyring = OfflineVault(f"file://{directory}"), sealing.Keyring([bytes(32)])
    table = manifest.TableImage(1, "u", "d", "t", 1, 2, "", (manifest.ImageBlock("b", 1, 2, 3, "00"),))
    image = manifest.ImageManifest("i", "c", 1, 1, 1, 1, 2, "v", (), ((10, "u", "d"),), (table,))
    name = manifest.SliceName(1, 1, 5, 5)
    seeds = [
        manifest.encode(image),
        manifest.encode_segment(manifest.ArchivedSegment("c", [(1, 1, 0, b"data")])),
        name.name.encode(),
        dumps({"format": 1, "id": "00", "cluster_id": "c", "created_ms": 1}),
        *(sealing.seal("o", b"content" * 9, keys).stored for keys in (keyring, sealing.Keyring())),
    ]

    def decode_named_slice(text):
        if (named := manifest.parse_segment_name(text)) is not None:
            manifest.decode_segment(seeds[1], named)

    parsers = [
        lambda data: manifest.summarize_image(manifest.decode(data, "manifest")),
        lambda data: manifest.decode_segment(data, name),
        lambda data: sealing.unseal("o", data, keyring, is_known=True),
        *on_text(decode_named_slice, parse_token, parse_checkpoint_name),
        *on_file(directory / LABEL, lambda path: vault.claim("c", 0)),
    ]
    return Target(parsers, seeds, (UnfitArchive,))


@target
def driver_frames(directory):
    from rewinddb.migration.upstream.streams import QueryStream, ResponseStream
    from rewinddb.proxy import frames

    def read_queries(data):
        reader = frames.FrameReader(1 << 20)
        for part in halves(data):
            for _, body in reader.feed(part):
                frames.is_noreply(body)
                frames.query_type(body)

    def relay(data):
        for stream in (QueryStream(lambda token, body: token % 2 == 0, inspected_bytes=64), ResponseStream()):
            for part in halves(data):
                stream.feed(part)

    bodies = [b'[1,[15,["t"]],{"noreply":true}]', b"[2]", b" [3.0]"]
    seeds = [*bodies, b"".join(frames.frame(token, body) for token, body in enumerate(bodies))]
    return Target([read_queries, relay, frames.is_noreply, frames.query_type], seeds, (ReqlError,))


@target
def handshake(directory):
    from rewinddb.proxy.auth import UserDirectory, make_credential
    from rewinddb.proxy.handshake import CheckKey, Handshake, HandshakeDone, HandshakeFailed

    users = {"admin": make_credential("", 1)}

    def connect(data):
        login = UserDirectory(users.get, b"secret", lambda: 0.0)
        handshake = Handshake(login, lambda size: b"n" * size, "127.0.0.1")
        for part in halves(data):
            events = handshake.receive(part)
            if any(isinstance(event, CheckKey) for event in events):
                events = handshake.key_checked(is_valid=True)
            if any(isinstance(event, HandshakeDone | HandshakeFailed) for event in events):
                return

    first = {"protocol_version": 0, "authentication_method": "SCRAM-SHA-256", "authentication": "n,,n=admin,r=abc"}
    nonce, proof = base64.b64encode(b"n" * 18).decode(), base64.b64encode(bytes(32)).decode()
    final = {"authentication": f"c=biws,r=abc{nonce},p={proof}"}
    seeds = [
        struct.pack("<I", 0x34C2BDC3) + dumps(first) + b"\0" + dumps(final) + b"\0",
        struct.pack("<II", 0x400C2D20, 3) + b"key" + struct.pack("<I", 0x7E6970C7),
    ]
    return Target([connect], seeds)


@target
def query(directory):
    from rethinkdb import r
    from rethinkdb.ast import ReQLEncoder

    from rewinddb.proxy.query_analysis import accepts_outdated, is_emergency_repair, may_write, rewrite_for_any_member
    from rewinddb.reql.compilation.compiler import Compiler
    from rewinddb.reql.syntax.query_parser import START, parse_query
    from rewinddb.reql.syntax.shapes import lift

    def compile_query(body):
        """Compiles but does not run it: what a query may compute is bounded by other limits."""
        if parse_query(body)[0] == START:
            for route in (may_write, rewrite_for_any_member, is_emergency_repair, accepts_outdated):
                route(body)
            lift(parse_query(body))
            Compiler().compile_query(parse_query(body)[1])

    table = r.db("d").table("t", read_mode="outdated")
    queries = [
        table.get(1).update({"a": r.literal(ROW)}, durability="soft"),
        table.filter(r.row["a"].gt(1) & r.row["b"].match("x")).order_by(r.desc("a")).pluck("a", {"b": True}),
        table.group("a").map(lambda row: r.branch(row["x"], r.args([1, 2]), r.now())).reduce(lambda a, b: a + b),
        r.do(1, lambda x: table.get_all(x, index="i").changes(squash=True)).default(r.error()),
    ]
    seeds = [ReQLEncoder().encode([1, one, {"db": r.db("d")}]).encode() for one in queries]
    return Target([compile_query], seeds, (ReqlError,))


@target
def reql_json(directory):
    from rewinddb.model.rethinkdb import rapidjson

    values = [
        ROW,
        {"$reql_type$": "TIME", "epoch_time": 1.5, "timezone": "+01:00"},
        {"$reql_type$": "BINARY", "data": "YQ=="},
        {"$reql_type$": "GEOMETRY", "type": "Point", "coordinates": [1, 2]},
    ]
    seeds = [*map(dumps, values), b'["\\ud83d\\ude00\\n", 12345678901234567890123, 1e-400]']
    return Target(on_text(rapidjson.parse), seeds, (rapidjson.BadJson, ReqlError))


@target
def reql_strings(directory):
    from rewinddb.model.values import iso8601
    from rewinddb.reql.feeds.positions import parse_position

    parsers = on_text(iso8601.parse, parse_position)
    seeds = [b"2020-02-29T12:30:59.123+01:00", b"2020123T1230Z", b"2020-W05-3", b"00:1f-2", b"00:1f-2.1t3i4,20-0t5"]
    return Target(parsers, seeds, (ReqlError,))


@target
def row_keys(directory):
    from rewinddb.model.values.keys import key_from_bytes, primary_key_bytes

    time = {"$reql_type$": "TIME", "epoch_time": 1, "timezone": "+00:00"}
    keys = ["é\1", -1.5, True, [1, ["a", False], time], {"$reql_type$": "BINARY", "data": "AAE="}]
    return Target([key_from_bytes], list(map(primary_key_bytes, keys)), (Corrupt,))


@target
def cluster_messages(directory):
    from rewinddb.consensus import catch_up_compression, messages
    from rewinddb.consensus.link_protocol import Channel, FrameCodec
    from rewinddb.consensus.snapshot_transfer import SnapshotOffer, decode_transfer_message, encode_transfer_message

    frame = FrameCodec().pack(next(iter(Channel)), b"payload")
    message = messages.Message(next(iter(messages.Kind)), 1, 2, 3, entries=[messages.Entry(1, 1, data=b"data")])
    seeds = [
        frame * 2,
        catch_up_compression.CatchUpCompressor().frame(bytes(5000), 0.0)[1],
        messages.encode_message(message),
        messages.encode_conf_state(messages.ConfState(voters=(1, 2))),
        messages.encode_conf_change(messages.ConfChange(context=b"a:1")),
        encode_transfer_message(SnapshotOffer(b"id", message, 5)),
    ]
    parsers = [
        lambda data: list(FrameCodec().feed(data)),
        catch_up_compression.decompress,
        messages.decode_message,
        messages.decode_conf_change,
        messages.decode_conf_state,
        decode_transfer_message,
    ]
    return Target(parsers, seeds, (RewindError,))


@target
def settings_files(directory):
    from rewinddb.backup.vaults.format.sealing import read_key_file
    from rewinddb.cli.rethinkdb_options import read_conf
    from rewinddb.conf.settings import load

    seeds = [
        b"server: {name: a, readers: auto}\ndriver:\n  port: 0x10\nhttp:\n  hosts: [a.org]\n  path: /a\n",
        b"---\nlog: &a {retain_bytes: 1_000}\ncluster: {peers: ['a:1'], enabled: true}\nx: !!int '2020-01-01'\n",
        b"# comment\ndriver-port=28015\nbind = all\nno-http-admin\n",
        base64.b64encode(bytes(32)) + b" # key\n",
    ]
    return Target(on_file(directory / "settings", load, read_conf, read_key_file), seeds, (BadSetting,))


@target
def arguments(directory):
    from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
    from rewinddb.branches.prepare.statements import plan_steps, read_statements
    from rewinddb.migration.replication.worker.address import parse_address
    from rewinddb.migration.upstream.servers import parse_servers
    from rewinddb.model.log.origin import QueryId
    from rewinddb.model.selection import Renames, parse_name
    from rewinddb.server.cluster.join_protocol import Invitation, decode_token, encode_token

    parsers = on_text(
        lambda text: parse_recovery_target(text, 1_700_000_000_000).absolute_text,
        lambda text: Renames.parse([text]),
        lambda text: list(plan_steps(read_statements(text))),
        *(parse_name, parse_address, parse_servers, QueryId.parse, decode_token),
    )
    seeds = [
        *("index:12", "-1h30m", "before-drop:a.b@5", "2026-03-01 12:00 Europe/Berlin", "2026-03-01T12:00:00+01:00"),
        *("a.b=c.d", "rethinkdb://ann@a:1,[::1]:2/", "a:28015,b", "48210.3", "10..14"),
        encode_token(Invitation(("a:1",), "c", "i", b"secret")),
        json.dumps([["mask.py:1", [53, [[39, [[15, [[14, ["d"]], "t"]], {"a": 1}]], {"a": 2}], {}]]]),
    ]
    return Target(parsers, [seed.encode() for seed in seeds], (BadSetting,))


@target
def http_headers(directory):
    from rewinddb.proxy.auth import UserDirectory, make_credential
    from rewinddb.proxy.web.http_session import _credentials
    from rewinddb.proxy.web.request_origin import header
    from rewinddb.proxy.web.web_login import HttpError, RequestCredentials, WebLogin

    users = {"admin": make_credential("secret", 1)}

    def admit(data):
        """Twisted cuts the lines; their values are parsed here."""
        headers = {}
        for name, _, value in (line.partition(b":") for line in data.split(b"\n")):
            headers.setdefault(name.lower(), []).append(value)
        address = SimpleNamespace(host="127.0.0.1", port=8080)
        request = SimpleNamespace(
            requestHeaders=SimpleNamespace(getRawHeaders=headers.get, getAllRawHeaders=headers.items),
            clientproto=b"HTTP/1.1",
            getHost=lambda: address,
            getClientAddress=lambda: address,
            isSecure=bool,
        )
        login = UserDirectory(users.get, b"secret", lambda: 0.0)
        logins = SimpleNamespace(refusal=lambda user: None)
        clients = SimpleNamespace(login=login, logins=logins, timers=None, random_bytes=bytes, seconds=float)
        gate = WebLogin(clients, frozenset({"db"}), is_public=True, configured_names=frozenset({"*.example.org"}))
        gate.user(
            RequestCredentials(gate.origin(request), header(request, "authorization"), None, None, may_change=True)
        )

    seeds = [
        b"host:[::1]:8080\norigin:http://[::1]:8080\nauthorization:Basic " + base64.b64encode(b"admin:secret"),
        b'host:db\norigin:https://a.example.org\nforwarded:for="[::1]";host=a;proto=https\nx-forwarded-for:1.2.3.4',
    ]
    return Target([admit, _credentials], [*seeds, dumps({"user": "admin", "password": "secret"})], (HttpError,))


@target
def http_responses(directory):
    from rewinddb.reql.context.http_interface import HttpResponse
    from rewinddb.reql.terms.http_parsing import BadResponse, parse_body, parse_headers

    def response(data):
        return HttpResponse(200, [("Link", data.decode("latin-1"))], data, "text/javascript", [])

    parsers = [
        lambda data: parse_headers(response(data), needs_links=True),
        lambda data: parse_body(response(data), "jsonp", tuple),
        lambda data: parse_body(response(data), "auto", tuple),
    ]
    seeds = [b'</a?page=2>; rel="next", </a?page=9>; rel="last"', b"a.b(%b);" % dumps(ROW), b'a["b"]([1])']
    return Target(parsers, seeds, (BadResponse,))


@target
def join_messages(directory):
    from rewinddb.server.cluster import join_protocol as join

    request = join.JoinRequest(
        join.Invitation(("a:1",), "c", "i", b"secret"),
        server_id="s",
        name="n",
        address="b:1",
        program="0.1",
        features=["f"],
    )
    key = join.invitation_key(b"secret")
    membership = join.Membership(2, "n", b"secret", {1: "a:1"})
    welcome = join.ReceivedJoinRequest(request.payload, b"").grant(join.KeyExchange(key), membership)
    seeds = [request.payload, welcome[join.LENGTH.size :], join.encode_refusal("no")[join.LENGTH.size :]]
    parsers = [lambda data: join.ReceivedJoinRequest(data, b"").is_authenticated(key), request.decode_response]
    return Target(parsers, seeds, (join.JoinRefused,))


@target
def peer_handshakes(directory):
    from rewinddb.consensus.handshake import KeyExchange
    from rewinddb.consensus.link_protocol import LinkHandshake, LinkIdentity, encode_refusal
    from rewinddb.server.cluster.sealed_exchange import ExchangeClient, ExchangeServer

    def link(member):
        identity = LinkIdentity(cluster_id="c", member_id=member, server_id=f"s{member}", secret=b"secret", process="p")
        return LinkHandshake(identity, bytes([member]) * 32, dialed_member=2 if member == 1 else 0)

    def replies(handshake, data):
        sent = []
        for part in halves(data):
            list(handshake.receive(part, sent.append))
        return b"".join(sent)

    def keys(side):
        return KeyExchange(b"secret", bytes([side]) * 32)

    def serve_discovery(data):
        server = ExchangeServer(keys(2))
        return b"".join(map(server.receive, halves(data)))

    dialer, listener, client = link(1), link(2), ExchangeClient(keys(1))
    hello = dialer.begin()
    reply = replies(listener, hello)
    proof = replies(dialer, reply)
    server_hello = serve_discovery(client.hello)
    seeds = [
        hello + proof,
        reply + replies(listener, proof),
        encode_refusal("no"),
        server_hello,
        client.hello + client.encrypt_request(server_hello, b"request"),
    ]
    parsers = [
        lambda data: replies(link(2), data),
        lambda data: replies(link(1), data),
        lambda data: ExchangeClient(keys(1)).encrypt_request(data, b"request"),
        serve_discovery,
    ]
    return Target(parsers, seeds, (RewindError,))


@target
def upstream(directory):
    from rewinddb.migration.upstream.discovery import ProxyAddress, advertise_proxy
    from rewinddb.migration.upstream.local_queries import LocalQueryFilter
    from rewinddb.migration.upstream.login_observer import LoginObserver
    from rewinddb.proxy.delegated_login import _is_success, _salt_of

    first = {"protocol_version": 0, "authentication": "n,,n=admin,r=abc"}
    logins = [struct.pack("<I", 0x34C2BDC3) + dumps(first) + b"\0{}\0", struct.pack("<III", 0x400C2D20, 0, 0x7E6970C7)]

    def observe(from_client, from_server):
        observer = LoginObserver()
        for feed, data in ((observer.feed_client, from_client), (observer.feed_server, from_server)):
            for part in halves(data):
                assert 0 <= feed(part) <= len(part)

    table = [15, [[14, ["rethinkdb"]], "server_status"]]
    challenge = dumps({"success": True, "authentication": "r=abc,s=c2FsdA==,i=4096"}) + b"\0"
    seeds = [
        *logins,
        challenge,
        challenge * 3,
        b"SUCCESS\0",
        dumps([1, [152, [[41, [table], {"index": "id"}]]], {"at": "-1h"}]),
        dumps([1, [50, [[16, [[15, ["server_status"]], 1]], "id", table]], {"db": [14, ["rethinkdb"]]}]),
    ]
    parsers = [
        lambda data: observe(data, b""),
        lambda data: [observe(login, data) for login in logins],
        lambda data: _is_success(data) and _salt_of(data),
        lambda data: advertise_proxy(data, lambda: ProxyAddress("host", ["127.0.0.1"], 28015, 29015)),
        LocalQueryFilter(bool),
    ]
    return Target(parsers, seeds, (RewindError,))


@target
def rethinkdb_files(directory):
    """A file's commit record has a checksum, so its parts are fuzzed one by one. The seeds are recorded blocks."""
    from rewinddb.migration.directories.block_file import BlockFile, BlockMap
    from rewinddb.migration.directories.hash_shard import HashShard, ShardReport, decode_row
    from rewinddb.migration.directories.records import RecordReader
    from rewinddb.migration.directories.tree_keys import format_tree_key
    from rewinddb.migration.directories.trees import ALL_KEYS, BlockStore
    from rewinddb.model.rethinkdb.serialization import datum_bytes
    from tests.migration.directories.kit import Recording

    recording = Recording("clean", directory)
    with BlockFile(recording.path / "metadata") as metadata:
        store = BlockStore(metadata)
        leaves = store.leaves(int.from_bytes(store.block(0)[4:12], "little"), lambda *gap: None)
        records = {key.decode(): store.blob(leaf.data, at) for leaf in leaves for key, at in leaf.values.items()}
        commit = metadata.commit.record
    people = recording.file("shop.people")
    snapshot = records[f"table.snapshot/{people.name}"]
    entries = [record for key, record in records.items() if key.startswith(f"table.log/{people.name}")]
    with BlockFile(people) as file:
        intact = {block_id: file.block(block_id) for block_id in file.blocks.tree_ids() if block_id % 8 == 1}
    by_mark = {block[:4]: block_id for block_id, block in reversed(intact.items())}
    victims = [by_mark[mark] for mark in (b"supf", b"inte", b"rdbl", b"sinl")]

    def read_shard(data, victim):
        """Replaces one block of a real hash shard. Unknown IDs, such as those of blobs, lead to `data` too."""
        blocks = intact | {victim: data}
        ids = SimpleNamespace(tree_ids=blocks.keys)
        shard = HashShard(SimpleNamespace(size=1 << 17, blocks=ids, block=lambda id: blocks.get(id, data)), 0)
        list(shard.all_rows([ALL_KEYS], "email", ShardReport()))
        shard.split_keys(4)

    def open_file(data):
        """The input is the body of a commit record, and the start of the first extent."""
        body = data[:3744].ljust(3744, b"\0")
        with (directory / "file").open("wb") as out:
            out.write(bytes(4096) + commit[:12] + struct.pack("<I", zlib.crc32(commit[8:12] + body)) + body)
            out.seek(2 << 20)
            out.write(data[3744:] + bytes(32))
        BlockFile(directory / "file").close()

    def apply_entry(data):
        return RecordReader(data).apply_raft_entry(RecordReader(snapshot).raft_snapshot())

    readers = (RecordReader.users, RecordReader.databases, RecordReader.server_config, RecordReader.raft_snapshot)
    parsers = [
        decode_row,
        format_tree_key,
        open_file,
        apply_entry,
        lambda data: BlockMap(len(data)).apply(data[: len(data) // 32 * 32], 512),
        *(lambda data, read=read: RecordReader(data).whole(read) for read in readers),
        lambda data: read_shard(data, victims[len(data) % len(victims)]),
    ]
    seeds = [
        datum_bytes(ROW | {"time": {"$reql_type$": "TIME", "epoch_time": 1.5, "timezone": "+00:00"}}),
        commit[16:3760],
        snapshot,
        max(entries, key=len, default=bytes(11)),
        *(records[key] for key in ("auth_semilattice", "cluster_semilattice", "server_config")),
        *(intact[victim] + bytes((number - len(intact[victim])) % 4) for number, victim in enumerate(victims)),
    ]
    return Target(parsers, seeds, (UnfitArchive,))
