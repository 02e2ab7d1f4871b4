"""This package commits transactions across groups of keys, by two-phase commit over consensus (R17).

A transaction is whole or absent. Its decision is written once, and recovery.py finds it when a coordinator has died.
After a conflict, locking.py puts transactions in a queue (R20). Read coordinator.py first.
"""
