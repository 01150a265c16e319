"""`presence demo`: two zones with a few dozen scripted users, and a page to play with them.

Start reading at `show`, which runs the other modules. `script` generates the users' actions,
`crowd` performs them with real clients, `zones` runs the clusters, and `screen` records and draws
what a watching client sees. `site` serves the files of `page/`, and `caption` explains the faults.

The same seed must give the same script (`tests/unit/lab/demo/test_script.py`), and no process may
outlive the demo (`tests/integration/demo`).
"""
