"""Benchmarks on the local machine: `python -m benchmarks.NAME [--quick] [--json FILE]`.

Start with README.md; the entry points are the `bench_*` modules and `compare_links`. Keep the names
of figures stable, because documents and `store_tables` refer to them. `test_bench_cluster.py`,
`test_bench_gateway.py` and `test_store_tables.py` test the reports.
"""
