"""This package says what the versions of each Redis type mean, and how they merge (V9).

The value of a key depends on its versions and the time, and never on the order in which they arrived. Hashes, sorted
sets, lists and streams are all observed-remove maps (or_map.py). Read or_set.py first.
"""
