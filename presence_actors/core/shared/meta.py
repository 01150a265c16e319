"""Measures and patches the `meta` of an entry."""

from __future__ import annotations

import msgspec

from presence_actors.core.values import Meta

__all__ = ["merge_patch", "meta_size"]


def meta_size(meta: Meta) -> int:
    """Return the size of `meta` as JSON, in bytes. Small patches can add up to a large one."""
    return len(msgspec.json.encode(meta))


def merge_patch(target: Meta, patch: Meta) -> Meta:
    """Apply an RFC 7396 patch: null removes, objects merge, everything else replaces.

    >>> merge_patch({"a": 1, "b": {"c": 2}}, {"a": None, "b": {"d": 3}})
    {'b': {'c': 2, 'd': 3}}
    """
    merged = dict(target)
    for name, value in patch.items():
        if value is None:
            merged.pop(name, None)
        elif isinstance(value, dict):
            below = merged.get(name)
            merged[name] = merge_patch(below if isinstance(below, dict) else {}, value)
        else:
            merged[name] = value
    return merged
