"""The formats of a cluster, and the features that came with each (T6). The idea is that of Pebble's format major versions.

The topology document has a format, which rises when all members can read a newer one. A node sends or stores something new only
if `topology.allows` its feature. So the meaning of such a check stays the same when a later format comes.

To add a feature, give it a line in `Format`. The features of one release share a number, which is `FORMAT`.
After a release, raise `FORMAT` and `FORMAT_BEFORE` by one. A node writes under no older format, so its checks can go.
A line stays while an older directory or backup depends on it.
"""

from enum import IntEnum


class Format(IntEnum):
    """Each feature, with the format from which it may be used. A number never changes once it is released."""

    COLLECTION_PAGES = 13  # 0.5.0: engines keep a large collection as a head and pages (S10)
    BACKUP_LAYOUTS = 14  # 0.6.0: the snapshots of a backup share their members and owners, and not their epoch (S8)
    # 0.8.0: a directory has disk marks, which a node of an older release would not keep up to date (T9)
    DISK_MARKS = 16
    GROUP_SUFFIXES = 18  # 0.10.0: the key of a receipt may name its group at its end, instead of by a hash tag (R19)
    EVICTION_MARKS = 18  # 0.10.0: nodes store and tell each other up to which stamp a cache has evicted (S7)
    PROVED_PASSWORDS = 18  # 0.10.0: members have a password in common, and prove it inside TLS, too (P1)
    QUERY_ITEMS = 18  # 0.10.0: a transaction asks the leaseholder of a large collection for a part of it (R17)
    SHARED_APPLICANTS = 18  # 0.10.0: members tell each other of the nodes that wait for their data centre (T7)
    YIELDING_VALUES = 18  # 0.10.0: the flags of a value that expires say whether it was written with a context (V6)


FORMAT = 18  # the newest that this version can read, and that of the features of 0.10.0
FORMAT_BEFORE = 17  # that of the oldest release that runs beside this version. Stored documents may be older
RELEASE_BEFORE = "0.9.0"
