"""Benchmarks of parts of the service: `python -m benchmarks.bench_NAME [--quick] [--json FILE]`.

Each one's docstring is its `--help`. A benchmark is a list of sections that yield figures, and
`runner.py` is the command line of all. Keep the names of figures stable: they are keys of the JSON.
The whole service is measured by `presence bench`, whose meters and figures these share.
"""
