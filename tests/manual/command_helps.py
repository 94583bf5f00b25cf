"""Turns the commands' help texts into the sections of docs/commands.md, which states what they share only once."""

import re
import textwrap
from itertools import groupby

from rewinddb.cli.options import RECOVERY_TARGETS

SHARED_GROUPS = {"connection": "Server to connect to", "vault": "Vault", "output": "General"}
USUAL_GROUPS = ["connection", "output"]
USUAL_EXIT_CODES = (
    r"Exit codes: 0 (success|promoted), 1 (failure|refused or failed), 2 usage error"
    r"(, or the rows were copied [^.]+)?\.( Any .* is a failure\.)?"
)
TARGET_WORDS = [re.escape(word).replace("-", r"-\s*") for word in RECOVERY_TARGETS.split()]  # click wraps at hyphens
TARGET_FORMS = r":\s+" + r"\s+".join(TARGET_WORDS) + r"(?:\s+(?=\[))?"
GROUP = re.compile(r"^(\w.*):\n((?:  .*\n?)+)", re.MULTILINE)
OPTION = re.compile(r"^  -.*(?:\n   .*)*", re.MULTILINE)
SETTING = re.compile(r"\[([a-z]+\.[a-z_]+)\]$")
MIN_REPEATED_WORDS = 12


def fenced(lines):
    return "```text\n" + textwrap.dedent("\n".join(lines)).strip() + "\n```"


def prose(paragraph):
    """Returns a paragraph of a help text as Markdown, or "" if the page's introduction covers it."""
    text = re.sub(rf"{USUAL_EXIT_CODES}|TARGET is one of\.", "", " ".join(paragraph.split()))
    text = re.sub(r"`[^`]*`|(?<![\w-])--?[a-z][\w-]*", lambda found: f"`{found[0].strip('`')}`", text)
    return textwrap.fill(text.strip().replace("*", r"\*"), 120, break_on_hyphens=False)


def flags_of(options):
    return prose(", ".join(re.search(r"--[\w-]+", option)[0] for option in options))


def words_of(option):
    """Returns what identifies an option. A command whose options also take `none` says so in its description."""
    return tuple(option.replace(" N|none", " N").split())


def flag_and_setting(option):
    """Returns an option's flags and the name of its setting, whose description is in docs/settings.md."""
    flags = re.split(r"\s{2,}", option.strip())[0]
    return f"{flags:<28}  {SETTING.search(option)[1]}"


class CommandHelps:
    """`texts` has the help of each command by its full name, with subcommands after their group."""

    def __init__(self, texts):
        self._overview = texts.pop("rewinddb")
        self._texts = {name: re.sub(TARGET_FORMS, ". ", text) for name, text in texts.items()}
        groups = dict(GROUP.findall(texts["rewinddb drill"]))
        self._shared = {name: groups[title] for name, title in SHARED_GROUPS.items()}
        self._first_described_by = {}

    def index(self):
        for title, listed in GROUP.findall(self._overview):
            if names := re.findall(r"^  (\w\S*)", listed, re.MULTILINE):
                yield [title, ", ".join(f"[`{name}`](#rewinddb-{name})" for name in names)]

    def shared_options(self):
        return fenced(f"{name.title()}:\n{options}" for name, options in self._shared.items())

    def sections(self):
        """Subcommands without options of their own are listed in the section of their group."""
        for group, names in groupby(self._texts, lambda name: " ".join(name.split()[:2])):
            sections, listed = [], []
            for name in names:
                usages = [self._usage(name, text) for text in self._texts[name].split("Usage: ")[1:]]
                parts = [part for usage in usages for part in usage]
                if name != group and len(parts) == 2:
                    listed.append("- " + ": ".join(parts).replace("\n", "\n  "))
                else:
                    sections.append("\n\n".join([f"## {name}", *(part for part in parts if part != f"`{name}`")]))
            yield from filter(None, [sections[0], "\n".join(listed), *sections[1:]])

    def _usage(self, name, text):
        """Returns the synopsis, the description and the options of one form of a command."""
        synopsis, *paragraphs = re.split(r"\n\n+", GROUP.sub("", text))
        description = list(filter(None, map(prose, paragraphs)))
        if "[OPTIONS] COMMAND" in synopsis:
            return description
        if description[0].startswith("Another name for"):
            return [f"`{name}`", *description]
        groups = [body for title, body in GROUP.findall(text) if title != "Commands"]
        shared = {key: body for key, ours in self._shared.items() for body in groups if body.split() == ours.split()}
        own = OPTION.findall("".join(body for body in groups if body not in shared.values()))
        parts = [f"`{synopsis.replace(' [OPTIONS]', '')}`", *description]
        parts += self._options(name, [option for option in own if "--help" not in option])
        if list(shared) != USUAL_GROUPS:
            parts.append(f"Shared options: {', '.join(shared) or 'none'}.")
        return parts

    def _options(self, name, options):
        """Options that an earlier command has described are only named, unless their text is short."""
        owners = {option: self._first_described_by.setdefault(words_of(option), name) for option in options}
        references = []
        if same := [option for option in options if SETTING.search(option)]:
            options = [option for option in options if option not in same]
            references += ["These flags override [settings](settings.md):", fenced(map(flag_and_setting, same))]
        connection = [option.split() for option in OPTION.findall(self._shared["connection"])]
        if same := [option for option in options if option.split() in connection]:
            options = [option for option in options if option not in same]
            references.append(f"Connection options: {flags_of(same)}.")
        for other in dict.fromkeys(owners.values()):
            same = [option for option in options if owners[option] == other]
            if other != name and len(" ".join(same).split()) >= MIN_REPEATED_WORDS:
                options = [option for option in options if option not in same]
                references.append(f"As in [`{other}`](#{other.replace(' ', '-')}): {flags_of(same)}.")
        return [fenced(options), *references] if options else references
