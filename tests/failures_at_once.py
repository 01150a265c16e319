"""Prints a failure when it happens. pytest keeps it for the end, which can be an hour away."""


class FailuresAtOnce:
    """A pytest plugin. Under xdist, only the controller's output is seen."""

    def __init__(self, config):
        self._plugins = config.pluginmanager

    def pytest_runtest_logreport(self, report):
        if report.failed:
            terminal = self._plugins.get_plugin("terminalreporter")
            terminal.write(f"\nFAILING {report.nodeid}\n{report.longreprtext}\n", flush=True)
