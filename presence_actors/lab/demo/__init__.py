"""`presence demo`: a live view of two zones and a few dozen scripted users.

Start reading at `show`, which runs the other modules. `script` generates the users' actions,
`crowd` performs them with real clients, `zones` runs the clusters, and `screen` records and draws
what a watching client sees.

The same seed must give the same script (`tests/unit/lab/demo/test_script.py`), and no process may
outlive the demo (`tests/integration/demo`).
"""
