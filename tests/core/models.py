"""Explores all states of a model. A state is some holders and some owners, and each move changes one holder."""


class Violation(Exception):
    pass


def put(items, at, item):
    return (*items[:at], item, *items[at + 1 :])


def explore(first, moves, check):
    """Returns the number of states."""
    seen, left = {first}, [first]
    while left:
        check(*(state := left.pop()))
        holders, owners = state
        for number, me in enumerate(holders):
            for holder, others in moves(number, me, owners, holders):
                if (following := (put(holders, number, holder), others)) not in seen:
                    seen.add(following)
                    left.append(following)
    return len(seen)
