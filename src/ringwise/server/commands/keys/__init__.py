"""This package has the commands on keys of any type, such as EXPIRE, RENAME, SCAN and DUMP.

An expired key is absent for the Redis commands among them, even while its record is still stored (V7). Read expiry.py
first.
"""
