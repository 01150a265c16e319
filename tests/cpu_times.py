"""Reports which test files take the most time, so that a tier's cost has names.

CPU time includes fixtures, and the child processes that have ended. It misses most of a Ray's
processes, so the time on the clock stands beside it.
"""

import os
from collections import Counter

import pytest


def _cpu_s():
    return sum(os.times()[:4])


class CpuTimes:
    """A pytest plugin. Under xdist the workers measure, and the controller adds up."""

    def __init__(self, files):
        self._files = files or None
        self._since = 0.0
        self._cpu, self._clock = Counter(), Counter()

    def pytest_runtest_logstart(self):
        self._since = _cpu_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if call.when == "teardown":
            report.cpu_s = _cpu_s() - self._since
        return report

    def pytest_runtest_logreport(self, report):
        self._cpu[report.fspath] += getattr(report, "cpu_s", 0)
        self._clock[report.fspath] += report.duration

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.section("seconds per file: CPU, clock")
        for file, _ in (self._cpu | self._clock).most_common(self._files):
            terminalreporter.line(f"{self._cpu[file]:7.1f} {self._clock[file]:7.1f}  {file}")
        terminalreporter.line(f"{self._cpu.total():7.1f} {self._clock.total():7.1f}  all files")
