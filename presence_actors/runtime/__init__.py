"""The parts that all asyncio drivers share: the clock, the alarm, and the host of a machine.

Start with `host`. Machines get their time only from `clock`. A change must keep two rules: events
are handled one at a time, and after a stall pending input is handled before deadlines.
`tests/unit/runtime/test_host.py` checks both.
"""
