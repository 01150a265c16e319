"""Lets two releases exchange structs through Ray, as they do during a rolling restart.

Ray pickles its arguments and results, and a pickled `msgspec.Struct` lists its fields by position.
A `Portable` is pickled as MessagePack with the names of its fields instead, so a reader skips the
fields that it does not know and gives the missing ones their defaults.

A new field therefore needs a default. The pickle names the class and `restore`, so their modules
and names are part of the format. So are those of each actor's class, of all its methods, and of the
types in their annotations: `ray.get_actor` unpickles them. `tests/unit/actors/test_portable.py`
lists these names.
"""

import threading
from collections.abc import Callable
from typing import Any, Final, Self

import msgspec

#: Ray unpickles in several threads, and msgspec can crash if two first use a type at once.
_DECODING: Final = threading.Lock()


class Portable(msgspec.Struct, frozen=True):
    """A struct that a release with more or fewer fields can unpickle, with all that it contains."""

    @classmethod
    def from_bytes(cls, encoded: bytes) -> Self:
        """Decode a struct that any release has encoded."""
        with _DECODING:
            return msgspec.msgpack.decode(encoded, type=cls)

    @classmethod
    def from_answer(cls, answer: bytes | None) -> Self | None:
        """Decode the answer to an inquiry. One that this release cannot read counts as none."""
        try:
            return cls.from_bytes(answer or b"")
        except ValueError:
            return None

    def __reduce__(self) -> tuple[Callable[..., Portable], tuple[type[Self], bytes]]:
        return restore, (type(self), msgspec.msgpack.encode(self))


def repr_of_actors() -> Callable[[Any], str]:
    """Return a `__repr__` that gives an actor's `caption`, which Ray's dashboard shows.

    Ray pickles a local function with its code, so a release whose class lacks it can still load it.
    """

    def caption_of(self: Any) -> str:  # noqa: ANN401
        # Ray also calls this to report why a constructor has failed.
        return str(getattr(self, "caption", type(self).__name__))

    return caption_of


def restore(kind: type[Portable], encoded: bytes) -> Portable:
    """Unpickle a struct. Ray would pickle `from_bytes` itself with the sender's code."""
    return kind.from_bytes(encoded)
