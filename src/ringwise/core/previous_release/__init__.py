"""This package runs transactions across groups as 0.6.0 does, while a cluster still has members of that release (T6).

There, each group is a part of its own: an agreed step at an owner, which waits for the coordinator. Intents and decisions are
those of core/transactions/, so both kinds of transactions can meet. The next release deletes this package, and `Step.is_part`.
Read coordinator.py first.
"""
