"""Decodes text files as editors and shells save them, on Windows too."""

import codecs
import re
from typing import Final

#: UTF-32 comes first, because one of its marks starts with one of UTF-16.
_MARKS: Final = (
    ((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE), "utf-32"),
    ((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE), "utf-16"),
)
#: UTF-16 without a mark is recognised by the zero byte of each of its first characters.
_UNMARKED: Final = (
    (re.compile(rb"(?:[\t\n\r -~]\0){4}"), "utf-16-le"),
    (re.compile(rb"(?:\0[\t\n\r -~]){4}"), "utf-16-be"),
)
_LINE_END: Final = re.compile(r"\r+\n?")


def decode_text(content: bytes) -> str:
    r"""Return the text without a byte-order mark, and with `\n` at the end of each line.

    >>> decode_text("key\r\n".encode("utf-16")), decode_text(b"\xef\xbb\xbfkey\r")
    ('key\n', 'key\n')

    Raises:
        UnicodeDecodeError: The content is neither UTF-8, UTF-16 nor UTF-32.
    """
    encodings = [encoding for marks, encoding in _MARKS if content.startswith(marks)]
    encodings += [encoding for start, encoding in _UNMARKED if start.match(content)]
    text = content.decode(encodings[0] if encodings else "utf-8")
    return _LINE_END.sub("\n", text.lstrip("\ufeff"))
