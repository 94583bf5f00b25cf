"""Seeded scripts in Python and JavaScript, for the differential tests of the shell and of Explore.

Each has two texts. `typed` is what a user enters. `reference` is the same program for the official driver: it runs
every query, and passes each result that it does not handle to `checked`, which raises on a failed write. Where `typed`
has a mistake that must be refused, `reference` calls `refused`.
Both use the variable `t`, a table with `ROWS`.
"""

from dataclasses import dataclass
from random import Random

ROWS = [{"id": key, "n": key} for key in range(0, 12, 3)]


@dataclass(frozen=True)
class Language:
    """Templates. KEY and NUMBER stand for expressions, WRITE for a write, BODY for a block and VAR for a new name."""

    start: str
    comment: str
    numbers: list[str]
    writes: list[str]
    refused: str
    checked: str
    unchecked: list[str]  # the ways to type `checked`
    statements: list[str]
    blocks: list[str]
    loops: list[str]
    jumps: list[str]
    mistakes: list[str]


PYTHON = Language(
    start="total = 0",
    comment="# t.delete()",
    numbers=["total", "(KEY + total) % 5", "(1 if total > KEY else 2)", "len('''a\n\n\\q\n''')"],
    writes=[
        't.insert({"id": KEY, "n": NUMBER})',
        't.insert([{"id": 100 + total, "n": 1},\n\n{"id": KEY + 20, "n": 2}])',
        't.insert({"id": KEY, "n": NUMBER}, conflict="replace")',
        't.get(KEY).update(lambda row: {"n": row["n"] * 2 + NUMBER})',
        't.get(KEY).update({"n": r.row["missing"]})',
        't.filter((r.row["id"] > KEY) & (r.row["n"] < 9)).update({"n": r.row["n"] + 1})',
        "t.get(KEY).delete()",
    ],
    refused="refused()",
    checked="checked(WRITE.run(conn))",
    unchecked=[
        "WRITE",
        "WRITE.run()",
        "WRITE.run(conn)",
        "[WRITE for _ in [1]]",
        'WRITE["inserted"]',
        "WRITE.do(lambda _: 1)",
        'r.expr({"a": [WRITE]})',
    ],
    statements=[
        "total += NUMBER",
        'total += t.sum("n").run(conn) % 7',
        'total += WRITE.run(conn)["errors"]',
        'total += WRITE["inserted"].run(conn)',
        "def VAR(write):\n    return write.run(conn)['errors']\nVAR(WRITE)",
    ],
    blocks=[
        "if NUMBER > 2:\nBODY",
        "if t.get(KEY).run(conn) is None:\nBODY\nelse:\nBODY",
        'VAR = WRITE.run(conn)\nif VAR.get("first_error"):\nBODY',
        "try:\nBODY\nexcept r.ReqlError:\nBODY",
        "def VAR():\n    global total\nBODY\nVAR()\nVAR()",
    ],
    loops=["for VAR in range(3):\nBODY", "VAR = 0\nwhile VAR < 2:\n    VAR += 1\nBODY"],
    jumps=["if NUMBER == 1: break", "if NUMBER > 2: continue"],
    mistakes=[
        't.filter(lambda row: row["n"] in [1, 2]).delete()',
        't.filter(lambda row: row["n"] is not None).delete()',
        "if t.is_empty(): t.delete()",
        "(lambda write: write)(WRITE); t.delete()",
    ],
)

JAVASCRIPT = Language(
    start="let total = 0;",
    comment="// t.delete()",
    numbers=[
        "total",
        "(KEY + total) % 5",
        "(total > KEY ? 1 : 2)",
        "`a\n${total}`.length",
        "(KEY || total++)",
        "(KEY && --total)",
        "([{a: 4}][KEY]?.a ?? 3)",
        "[1, 2, 3].filter(n => n > KEY).length",
        "(({a, b = 2, ...c}, [, d, ...e]) => a + b + c.f + d + e.length)({a: KEY, f: 1}, [1, ...[2, 3]])",
    ],
    writes=[
        "t.insert({id: KEY, n: NUMBER})",
        "t.insert([{id: 100 + total, n: 1},\n\n{id: KEY + 20, n: 2}])",
        "t.insert({id: KEY, n: NUMBER}, {conflict: 'replace'})",
        "t.get(KEY)\n.update(row => ({n: row('n').mul(2).add(NUMBER)}))",
        "t.get(KEY).update({n: r.row('missing')})",
        "t.filter(r.row('id').gt(KEY)).update(function (row) { return {n: row('n').add(1)} })",
        "t.get(KEY).delete()",
    ],
    refused="await refused();",
    checked="checked(await WRITE.run(conn));",
    unchecked=[
        "WRITE",
        "WRITE.run(conn);",
        "await WRITE.run(conn)",
        "await WRITE;",
        "WRITE('inserted');",
        "WRITE.do(_ => 1);",
        "r.expr({a: [WRITE]});",
        "const VAR: RDatum = WRITE; VAR;",
    ],
    statements=[
        "total += NUMBER",
        "total += (await t.sum('n').run(conn)) % 7;",
        "total += (await (await t.run(conn)).toArray()).length;",
        "total += (await WRITE.run(conn)).errors;",
        "total += await r.error('ab').run(conn).catch(error => error.msg.length);",
    ],
    blocks=[
        "if (NUMBER > 2) {\nBODY\n}",
        "if ((await t.get(KEY).run(conn)) == null) {\nBODY\n} else {\nBODY\n}",
        "const {first_error: VAR} = await WRITE.run(conn);\nif (VAR) {\nBODY\n}",
        "try {\nBODY\n} catch {\nBODY\n} finally { total++ }",
        "{\nlet total = 7;\nBODY\n}",
        "await VAR();\nasync function VAR() {\nif (total > 9) return\ntotal++\nBODY\n}\nawait VAR();",
    ],
    loops=[
        "for (let VAR = 0; VAR < 3; VAR++) {\nBODY\n}",
        "for (const VAR of [4, 1]) {\nBODY\n}",
        "var VAR = 0;\nwhile (VAR++ < 2) {\nBODY\n}",
        "let VAR = 0;\ndo {\nBODY\n} while (++VAR < 2);",
    ],
    jumps=["if (NUMBER === 1) break;", "if (NUMBER > 2) continue;"],
    mistakes=[
        "t.filter(row => ![1, 2].includes(row('n'))).delete();",
        "t.filter(row => row('n') !== null).delete();",
        "if (t.isEmpty()) t.delete();",
        "Array.of(1).forEach(_ => WRITE);",
        "const VAR = WRITE; t.delete();",
    ],
)


class RandomScript:
    def __init__(self, language, seed):
        self._language, self._rng, self._names = language, Random(seed), 0
        self._mistake_rate = 0.1 if seed % 4 == 0 else 0
        lines = [(language.start, language.start), *self._block(0, [], is_loop=False)]
        self.typed, self.reference = ("\n".join(side) + "\n" for side in zip(*lines, strict=True))

    def _block(self, depth, counters, is_loop):
        lines = []
        for _ in range(self._rng.randint(1, 3) if depth else 6):
            if self._rng.random() < 0.4:
                lines.append((self._rng.choice(["", "  ", self._language.comment]), ""))
            lines += self._statement(depth, counters, is_loop)
        return lines

    def _statement(self, depth, counters, is_loop):
        language, rng, indent = self._language, self._rng, "    " * depth
        self._names += 1
        name = f"v{self._names}"

        def fill(text):
            text = text.replace("WRITE", rng.choice(language.writes)).replace("NUMBER", rng.choice(language.numbers))
            return text.replace("KEY", rng.choice([*counters, str(rng.randrange(12))])).replace("VAR", name)

        if rng.random() < self._mistake_rate:
            return [(indent + fill(rng.choice(language.mistakes)), indent + language.refused)]
        if rng.random() < 0.45:
            write, forms = fill("WRITE"), (rng.choice(language.unchecked), language.checked)
            return [tuple(indent + fill(form.replace("WRITE", write)) for form in forms)]
        nested = language.blocks + language.loops if depth < 3 else []
        template = rng.choice(language.statements + nested + (language.jumps if is_loop else []))
        opens_loop, lines = template in language.loops, []
        for line in template.split("\n"):
            if line == "BODY":
                lines += self._block(depth + 1, [*counters, name] if opens_loop else counters, opens_loop)
            else:
                lines.append((indent + fill(line),) * 2)
        return lines
