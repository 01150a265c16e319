"""The CRDT alone: two maps with independent writes converge after they exchange deltas.

You will see what each side has, and that both end up equal, although one clock is wrong, one delta
arrives twice and the others come in parts.

    python examples/crdt_only.py
"""

import time

from crdt import ReplicatedMap

left, right = ReplicatedMap(), ReplicatedMap(clock=lambda: time.time() + 0.9)
left["bob"] = "here"
right["alice"] = "writing"
right["carol"] = "here too"
print(f"apart:    left has {dict(left)}; right has {dict(right)}")

delta = right.delta_for(left.seen())
print(f"to left:  {left.merge(delta)}, and the second time {left.merge(delta)}")

left["alice"] = "reading"  # It wins over the faster clock, since left has seen that write.
del left["carol"]
while part := left.delta_for(right.seen(), limit=2):
    print(f"to right: {right.merge(part)}")

print(f"together: right has {dict(right)}")
print(f"equal:    {left == right}")
