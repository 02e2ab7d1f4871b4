"""This package has the storage engines RocksDB, LMDB and memory, whose interface is in storage/engine.py (S6).

A flush reaches all engines or none. Read engines.py first.
"""
