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
    # 0.8.0: a directory has disk marks, which a node of an older release would not keep up to date (T9)
    DISK_MARKS = 16
    KEPT_FLUSHES = 16  # 0.8.0: nodes keep flushed rows, which `ringwise undo` brings back (S13)
    ABANDONED_WRITES = 17  # 0.9.0: a node tells an owner for which forwarded operations it still waits (R22)
    AMENDED_COPIES = 17  # 0.9.0: owners amend a large copy whose source has changed, and do not take it anew (V11)
    BULK_ROWS = 17  # 0.9.0: a donor sends the rows of its slots as they are stored (T4)
    NAMED_SLOTS = 17  # 0.9.0: members tell each other which slots their maps for cluster clients give them (R9)
    PART_HASHES = 17  # 0.9.0: owners compare the parts of a large Merkle leaf by their hashes (R5)
    SAVED_VALUES = 17  # 0.9.0: nodes carry out an undo among themselves, and merge saved values into present keys (S13)
    SLOT_DROPS = 17  # 0.9.0: owners tell their handover roots, and a store hides the slots that it drops (T4)


FORMAT = 18  # the newest that this version can read, and that of the features of 0.10.0
FORMAT_BEFORE = 17  # that of the oldest release that runs beside this version. Stored documents may be older
RELEASE_BEFORE = "0.9.0"
# A snapshot and a kept flush have no later format than this, so that the commands of 0.8.0 still read them (`undo`, `backups`,
# `backup --keep`). Raise it with a feature that adds a form of record, or a field of the document that a restore needs.
SNAPSHOT_FORMAT = 16
