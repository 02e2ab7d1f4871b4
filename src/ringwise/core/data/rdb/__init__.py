"""This package reads and writes RDB, the format of Redis's snapshot files and of the payloads of DUMP and RESTORE.

Its input is untrusted, so a reader returns a value or raises a stated error. Read values.py first.
"""
