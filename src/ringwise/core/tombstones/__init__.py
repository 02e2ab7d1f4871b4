"""This package collects the records of deleted and expired keys (V8).

A record goes only with a proof that no old copy can come back. Time alone is no proof. Read collector.py and round.py first.
"""
