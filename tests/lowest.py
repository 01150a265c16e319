"""Prints the lowest versions that `pyproject.toml` allows, for running the tests without Ray."""

import re
import sys
import tomllib

from tests.project_files import ROOT

_TOOLS = re.compile(r"(editables|hatchling|hypothesis|jsonschema|pytest|pyyaml|standardwebhooks)\b")

if __name__ == "__main__":
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    tools = filter(_TOOLS.match, project["optional-dependencies"]["dev"])
    for requirement in [*project["dependencies"], *tools]:
        if not requirement.startswith("ray"):
            sys.stdout.write(re.sub("[>~]=", "==", requirement) + "\n")
