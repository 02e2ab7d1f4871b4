"""The storage engines: RocksDB, LMDB and memory (S6). `storage/engine.py` has their interface."""
