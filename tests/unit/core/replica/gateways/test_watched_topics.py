from hypothesis import given
from hypothesis import strategies as st

from presence_actors.core.limits import TOPICS_PER_SEGMENT_MAX
from presence_actors.core.replica.gateways.watched_topics import WatchedTopics

STEPS = st.tuples(
    st.sampled_from(["add", "discard", "replace", "tidy"]),
    st.integers(0, 2),
    st.sampled_from("abc"),
)


@given(st.lists(STEPS, max_size=40))
def test_each_watcher_has_its_own_topics_while_others_are_cleared(steps):
    watched = WatchedTopics()
    watchers = [watched.new_watcher() for _ in range(3)]
    lasting, model = watched.new_watcher(), [set(), set(), set()]
    for topic in "abc":
        watched.add(lasting, topic)
    for number in range(2 * TOPICS_PER_SEGMENT_MAX):  # Clearing takes three steps.
        watched.add(lasting, str(number))
    for action, place, topic in steps:
        if action == "add":
            assert watched.add(watchers[place], topic) == (topic not in model[place])
            model[place].add(topic)
        elif action == "discard":
            assert watched.discard(watchers[place], topic) == (topic in model[place])
            model[place].discard(topic)
        elif action == "replace":
            watched.release(watchers[place])
            watchers[place], model[place] = watched.new_watcher(), set()
        else:
            watched.tidy()
        assert [{t for t in "abc" if watched.watchers[t] & one} for one in watchers] == model
    for one in (*watchers, lasting):
        watched.release(one)
    for _ in range(6):
        watched.tidy()
    assert (watched.watchers, watched.new_watcher()) == ({}, 1)
