"""The failures of a file, by what can be done about them."""

import contextlib
import sqlite3
from collections.abc import Iterator
from typing import Final

from presence_actors.errors import PresenceError, UsageError

#: `SQLITE_ERROR` means that a table or a column is missing.
_DAMAGE: Final = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR)
_PRIMARY_CODE: Final = 0xFF


class DiskError(PresenceError):
    """A file cannot be used at the moment, for example because its disk is full."""


class FileLocked(DiskError):
    """Another process has the file open."""

    def __str__(self) -> str:
        return "another process is using it"


class FileDamaged(DiskError):
    """A file's content is not valid, so that trying again cannot help."""


class FileTooNew(UsageError):
    """A later release wrote the file. This release must not touch it."""


@contextlib.contextmanager
def translated_errors() -> Iterator[None]:
    """Translate the errors of SQLite and of the operating system into a `DiskError`."""
    try:
        yield
    except OSError as error:
        raise DiskError(error.strerror or str(error)) from error
    except UnicodeDecodeError as error:  # SQLite's own message quotes a damaged schema.
        raise FileDamaged("its schema is malformed") from error
    except sqlite3.Error as error:
        # Text that is not UTF-8 raises an error without a code.
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT) & _PRIMARY_CODE
        if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            raise FileLocked from error
        raise (FileDamaged if code in _DAMAGE else DiskError)(str(error)) from error
