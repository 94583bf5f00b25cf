"""Reads a YAML settings file. Imported only when there is one, because the YAML library is slow to import."""

from collections.abc import Hashable
from pathlib import Path
from typing import Any

import yaml

from rewinddb.conf.loader import describe_value
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.text_files import read_text

MAX_NUMBER_CHARACTERS = 100
MAX_BRACKET_DEPTH = 50


def read_yaml(path: Path) -> dict[str, Any]:
    """The mapping in a YAML file (empty if the file is empty); raises BadSetting naming file and line."""
    try:
        text = read_text(path)
    except OSError as error:
        raise BadSetting(f"Cannot read the settings file {path}: {error.strerror}.") from error
    except BadSetting as error:
        raise BadSetting(f"Cannot read the settings file {error.message}", error.hint) from error
    try:
        raw = yaml.load(text, Loader=_StrictLoader)
    except yaml.YAMLError as error:
        raise BadSetting(f"{path} is not valid YAML: {error}") from error
    except RecursionError as error:
        raise BadSetting(f"{path} is nested too deeply.") from error
    if raw is None:
        return {}
    if not isinstance(raw, dict):
        raise BadSetting(f"{path} must contain settings as `key: value`, but contains {describe_value(raw)}.")
    return raw


class _StrictLoader(yaml.SafeLoader):
    """A YAML loader that rejects duplicate keys and reports a line number with every error."""

    def fetch_flow_collection_start(self, token_class: type[yaml.Token]) -> None:
        """Limits the open brackets, because the scanner visits all of them for each token."""
        if self.flow_level >= MAX_BRACKET_DEPTH:
            raise RecursionError
        super().fetch_flow_collection_start(token_class)

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        try:
            if node.tag.endswith((":int", ":float")) and len(node.value) > MAX_NUMBER_CHARACTERS:
                raise ValueError("the number is too long")
            return super().construct_object(node, deep=deep)
        except (
            ValueError,
            OverflowError,
            AttributeError,
            LookupError,
            TypeError,
        ) as error:  # a date such as 2024-02-30
            shown = f"{node.value[:40]!r}: " if isinstance(node, yaml.ScalarNode) else ""
            problem = f"{shown}{error}; put strings in quotes"
            raise yaml.constructor.ConstructorError(None, None, problem, node.start_mark) from error

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:
        seen: set[Any] = set()
        for key_node, _ in node.value if isinstance(node, yaml.MappingNode) else ():
            key = self.construct_object(key_node, deep=True)
            if not isinstance(key, Hashable):
                problem = "found a section or list where a key was expected; if this is a template, expand it first"
                raise yaml.constructor.ConstructorError(None, None, problem, key_node.start_mark)
            if key in seen:
                raise yaml.constructor.ConstructorError(
                    None, None, f"the key `{key}` appears twice in one section", key_node.start_mark
                )
            seen.add(key)
        return super().construct_mapping(node, deep)
