"""The log of a zone: `lines` formats and parses it, and `files` stores it.

Modules log through `logging`, with a format such as ``"LinkClosed peer=%s reason=%r"``: the name of
the event, then its fields. `events` gives each its meaning, for the manual.
"""
