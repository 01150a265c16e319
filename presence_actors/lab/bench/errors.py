"""The errors that a benchmark reports in one line, without a stack trace."""

__all__ = ["InvalidRun", "Skipped"]


class Skipped(Exception):
    """An optional part cannot be built or started. The message is the reason."""


class InvalidRun(RuntimeError):
    """A delivery, connection or process was lost, so the figures would mislead."""
