from random import Random
from statistics import fmean

import pytest

from presence_actors.lab.experiments.fault_lines import BadLine, read_faults, sites_named
from presence_actors.lab.experiments.schedule import impairments, site_name


def faults(text, sites=3):
    """Return each fault as its kind, its seconds, and its links or its site."""
    return [
        (
            one.kind.value,
            one.start_ms / 1_000,
            one.end_ms and one.end_ms / 1_000,
            " ".join("".join(map(site_name, link)) for link in one.links) or site_name(one.site),
        )
        for one in read_faults(tuple(text.split("; ")), sites)
    ]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("5s cut a | b", [("cut", 5, None, "ab ba")]),
        ("5s cut c for 1m", [("cut", 5, 65, "ac bc ca cb")]),
        ("5s cut a -> b c until 9s", [("cut", 5, 9, "ab ac")]),
        ("5s loss 10%; 8s heal", [("loss", 5, 8, "ab ac ba bc ca cb")]),
        ("5s cut c; 7s heal a | c", [("cut", 5, 7, "ac ca"), ("cut", 5, None, "bc cb")]),
        ("9s restart a; 5s kill a b", [("kill", 5, 9, "a"), ("kill", 5, None, "b")]),
        ("5s pause b; 6s resume b", [("pause", 5, 6, "b")]),
        ("5s kill b for 2s every 5s until 11s", [("kill", 5, 7, "b"), ("kill", 10, 11, "b")]),
    ],
)
def test_lines_give_faults(text, expected):
    assert faults(text) == expected


@pytest.mark.parametrize(
    ("text", "plain"),
    [
        ("At 1 m:  Power off  B for 30 s", "60s power-off b for 30s"),
        ("1.5s cut a,b→c", "1500ms cut a b -> c"),
        ("5s loss 20 % a|b", "5s loss 0.2 a | b"),
        ("1m 5s cut a for 1m 30s", "65s cut a for 90s"),
        ("5s delay 1 s 500 ms a for 1 h 2 min", "5s delay 1500ms a for 62m"),
    ],
)
def test_a_line_is_read_as_people_write_it(text, plain):
    assert read_faults((text,), 3) == read_faults((plain,), 3)


def test_a_letter_after_a_share_is_a_site_and_no_unit():
    assert faults("5s loss 0.5 d -> a", sites=4) == [("loss", 5, None, "da")]


def test_a_cut_hides_a_delay_whichever_began_first():
    assert faults("1s delay 9ms a -> b for 9s; 3s cut a -> b for 2s") == [
        ("delay", 1, 3, "ab"),
        ("cut", 3, 5, "ab"),
        ("delay", 5, 10, "ab"),
    ]
    assert faults("1s cut a -> b for 4s; 3s delay 9ms a -> b for 4s") == [
        ("cut", 1, 5, "ab"),
        ("delay", 5, 7, "ab"),
    ]


def test_a_loss_and_a_delay_combine_and_a_later_delay_hides_an_earlier_one():
    assert faults("1s delay 2s a -> b for 9s; 3s loss 1% a -> b; 4s delay 9ms a -> b for 1s") == [
        ("delay", 1, 4, "ab"),
        ("loss", 3, None, "ab"),
        ("delay", 4, 5, "ab"),
        ("delay", 5, 10, "ab"),
    ]


@pytest.mark.parametrize(("drawn", "beyond_twice"), [("exponential", 0.135), ("uniform", 0)])
def test_a_drawn_delay_has_the_given_mean_and_its_distribution(drawn, beyond_twice):
    both = read_faults((f"1s delay 20 ms {drawn} a | b for 5s", "1s loss 25% for 5s"), 2)
    link, random = impairments(both, lambda fault: fault.links)[0, 1], Random(0)
    delays = [ms for _ in range(20_000) if (ms := link.draw_delay_ms(random)) is not None]
    assert (len(delays), fmean(delays)) == pytest.approx((15_000, 20), rel=0.03)
    assert fmean(ms > 40 for ms in delays) == pytest.approx(beyond_twice, abs=0.01)


def test_the_last_letter_gives_the_number_of_sites():
    assert [sites_named([line]) for line in ("1s cut a", "1s kill e")] == [2, 5]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("cut a | b", "must be a time, a verb and sites"),
        ("10 cut a", "the time '10' must be a duration with its unit"),
        ("0s cut a", "before 1s"),
        ("10s kil a", "did you mean kill"),
        ("10s cut", "needs a site"),
        ("10s cut a |", "sites on each side"),
        ("10s cut a from b", "from is no site"),
        ("10s cut a | a", "site a twice"),
        ("10s cut d", "there is no site d"),
        ("10s cut a b c", "no site on the other side"),
        ("10s kill a | b", "takes sites, and no links"),
        ("10s pause 5s a", "a length only after 'for'"),
        ("10s delay a | b", "needs its amount"),
        ("10s delay 9ms normal a", "choose exponential or uniform"),
        ("10s loss 9% uniform a", "only a delay has a distribution"),
        ("10s loss 120% a", "a share from 0 to 100%"),
        ("10s cut a for 9s every 5s until 1m", "shorter than 'every'"),
        ("10s cut a for 1s every 5s", "until 2m"),
        ("10s cut a until 5s", "later than the start"),
        ("10s cut a for 1ms every 2ms until 1d", "more than 100,000 faults"),
        ("10s heal", "no such link has a fault"),
        ("10s heal for 5s", "happens once"),
        ("10s restart a", "site a is not killed or off"),
        ("10s resume c", "site c is not paused"),
        ("10s pause c", "'5s kill c' still holds for site c"),
        ("10s power-off a b", "nobody would watch"),
        ("10s cut-devices a", "cannot be combined"),
    ],
)
def test_a_line_that_makes_no_sense_is_named(text, message):
    with pytest.raises(BadLine, match=f"^fault 2 = .*{message}") as raised:
        faults(f"5s kill c; {text}")
    assert raised.value.value == text
