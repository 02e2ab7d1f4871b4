"""The formats of a cluster, and the features that came with each (T6). The idea is that of Pebble's format major versions.

The topology document has a format, which rises when all members can read a newer one. A node sends or stores something new only
if `topology.allows` its feature. So the meaning of such a check stays the same when a later format comes.

To add a feature, give it a line in `Format`. The features of one release share a number, one above that of the release before.
After a release, raise `FORMAT_BEFORE` to its format. A node writes under no older one, so its checks of these features can go.
"""

from enum import IntEnum


class Format(IntEnum):
    """Each feature, with the format from which it may be used. A number never changes once it is released."""

    AGREED_STEPS = 12  # 0.4.0: owners agree on a step of a group, and a backup pauses such steps (R12)
    REPEATED_EXPIRIES = 13  # 0.5.0: several owners may publish one expiry, because nodes drop repetitions (R13)
    BACKUP_STAGES = 13  # 0.5.0: the members pause their steps for a backup whose command does not do that (S8)
    JOINT_MOVES = 13  # 0.5.0: one document has the next steps of several new owners (T4)
    STAGED_COPIES = 13  # 0.5.0: the owners of its target stage a large copy, and its step only names it (V11)
    SHARED_STEPS = 13  # 0.5.0: the updates of a pipeline travel as one step (B5)
    QUIET_STREAMS = 13  # 0.5.0: an XREAD joins quiet lines without a read (R14)
    SILENT_PEERS = 13  # 0.5.0: a node tells the members of an owner that does not answer (R6)
    FIELD_EXPIRY = 13  # 0.5.0: a field of a hash can have an expiry of its own (V7)
    COLLECTION_PAGES = 13  # 0.5.0: engines keep a large collection as a head and pages (S10)
    RESTORE_IN_PARTS = 13  # 0.5.0: a restore sends a large collection in parts (S8)
    READS_AT_OWNER = 13  # 0.5.0: a node that lacks a large collection gets its outline, or replies in pieces (V4)
    ONE_AGREEMENT = 13  # 0.5.0: a linearizable key has a mark instead of a register, and agreed steps change it (R7)
    RANGE_RECONCILIATION = 13  # 0.5.0: owners find the differences of a large collection by ranges (V4)
    STEPS_ACROSS_GROUPS = 13  # 0.5.0: pending changes may be an intent, and nodes hold parts for others (R17)
    PROMISING_GRANTS = 13  # 0.5.0: a grant brings a promise, and the accepts of a turn share a frame (R12)
    LAST_ENTRY = 13  # 0.5.0: an owner runs the query of `XREAD +` (V4)
    USERS = 13  # 0.5.0: the document has users, and a script is sent with the name of its user (P5)
    QUOTAS = 13  # 0.5.0: a bucket may have a quota, and a member tells the others when that is reached (S11)
    RECEIPTS = 13  # 0.5.0: a forwarded step may leave a receipt, so that it can be repeated (R19)
    TRACKING = 13  # 0.5.0: owners tell a node when keys change that its clients have cached (R18)


FORMAT = max(Format).value  # the newest that this version can read
FORMAT_BEFORE = 12  # that of the oldest release that runs beside this version. Stored documents may be older
RELEASE_BEFORE = "0.4.0"
