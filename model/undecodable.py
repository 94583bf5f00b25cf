"""The exceptions that decoders raise for invalid input, as one tuple for `except`.

Code that decodes external bytes must catch all of them. msgspec has its own class for wrong shapes, but raises built-in
errors for invalid UTF-8 and excessive nesting.
"""

from typing import Final

import msgspec

UNDECODABLE: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
