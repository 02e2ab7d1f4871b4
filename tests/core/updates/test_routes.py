"""The route of steps that have their lease, for each pair of facts."""

from itertools import product

from ringwise.core.updates.routes import Finding, Need, Route, choose_route

# Each row has a route, and needs and findings of which every pair takes it.
TABLE = """
FAST_PATH | GROUP AGREEMENT ANY_KEY ONE_KEY | PROMISED
PROPOSER  | GROUP AGREEMENT ANY_KEY ONE_KEY | OPEN_STEP
PROPOSER  | GROUP AGREEMENT                 | EQUAL WERE_EQUAL
PROPOSER  | GROUP AGREEMENT ANY_KEY         | ON_DISK EVICTED DIFFERENT
PROPOSER  | GROUP           ANY_KEY         | LINEARIZABLE
LINEARIZE |       AGREEMENT         ONE_KEY | LINEARIZABLE
MERGE     |                 ANY_KEY ONE_KEY | EQUAL
READ      |                 ANY_KEY ONE_KEY | WERE_EQUAL
READ      |                         ONE_KEY | DIFFERENT
READ_ALL  |                         ONE_KEY | EVICTED
LOAD      |                         ONE_KEY | ON_DISK
"""


def test_each_pair_of_facts_has_the_route_of_its_row():
    rows = [[cell.split() for cell in line.split("|")] for line in TABLE.strip().splitlines()]
    expected = [(Need[need], Finding[finding], Route[route]) for row in rows for route, need, finding in product(*row)]
    chosen = [(need, finding, choose_route(need, finding)) for need, finding in product(Need, Finding)]
    assert sorted(expected, key=lambda each: each[:2]) == chosen
    assert {route for _, _, route in chosen} == {*Route}
