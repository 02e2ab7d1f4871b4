"""The formats of a cluster, and the features that came with each (T6). The idea is that of Pebble's format major versions.

The topology document has a format, which rises when all members can read a newer one. A node sends or stores something new only
if `topology.allows` its feature. So the meaning of such a check stays the same when a later format comes.

To add a feature, give it a line in `Format`. The features of one release share a number, which is `FORMAT`.
After a release, raise `FORMAT` and `FORMAT_BEFORE` by one. A node writes under no older format, so its checks can go.
A line stays while the command line asks an older cluster for it, or while an older directory or backup depends on it.
"""

from enum import IntEnum


class Format(IntEnum):
    """Each feature, with the format from which it may be used. A number never changes once it is released."""

    AGREED_STEPS = 12  # 0.4.0: owners agree on a step of a group, and a backup pauses such steps (R12)
    COLLECTION_PAGES = 13  # 0.5.0: engines keep a large collection as a head and pages (S10)
    RESTORE_IN_PARTS = 13  # 0.5.0: a restore sends a large collection in parts (S8)
    BACKUP_LAYOUTS = 14  # 0.6.0: the snapshots of a backup share their members and owners, and not their epoch (S8)
    EMPTY_JOINERS = (
        16  # 0.8.0: a joining node is no fallback node before it serves a slot, so `abort` may remove it (T4)
    )
    SLOW_DISKS = 16  # 0.8.0: a node tells the others that its syncs are slow (R6)
    DISK_REPORTS = 16  # 0.8.0: members tell each other how full their disks are; each is asked for its own format (S12)
    MARKS = 16  # 0.8.0: members tell each other the marks of their directories, and refuse copies (T9)
    KEPT_FLUSHES = 16  # 0.8.0: nodes keep flushed rows, and the decision on a transaction names its incarnation (S13)
    HEALING = 16  # 0.8.0: the document has the delay of healing, and members report who is down (T10)


FORMAT = 16  # the newest that this version can read, and that of the features of 0.8.0
FORMAT_BEFORE = 15  # that of the oldest release that runs beside this version. Stored documents may be older
RELEASE_BEFORE = "0.7.0"
