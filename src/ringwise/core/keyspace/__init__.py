"""This package answers questions about all keys of a bucket: scans, counts, quotas and full disks (R9, S9, S11, S12).

A scan shows every key that exists during the whole scan. No write waits for a count. Read scan.py first.
"""
