"""What all processes share: the host of a machine, its clock and timers, the log, and OS details.

Start with `host`. Machines get their time only from `clock`. A change must keep two rules: events
are handled one at a time, and after a stall pending input is handled before deadlines.
`tests/unit/runtime/test_host.py` checks both.
"""
