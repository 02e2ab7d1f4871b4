"""This package checks a history. Each violation begins with the name of its check. Read operations.py first.

Reads and writes (`operations`):

    lost       an acknowledged write is part of what `all` reads at the end (V1)
    copies     when a write is acknowledged, as many machines have stored it as its level asks for (R2)
    ghost      a refused write was not applied
    twice      an operation is coordinated once (R1). Only a version that covers it may write it again (V5)
    dots       no dot names two writes (V2), and stamps grow (V1). The witness notices this when it happens
    siblings   reads show exactly the concurrent versions, and a write with a context replaces exactly what that has seen (V1)
    converged  after a read at `all`, the owners have the same record
    shadowed   a SET is newer than the writes that were acknowledged before it began, where W + W > N (V5)
    blind      a DEL or SET … GET has seen the writes that were acknowledged before it began, where R + W > N
    stale      the same for the context of an RW.GET
    value      the same for the value of a GET (V6)
    order      a read sees the writes that its connection sent before it, and none that it sent later (B1)
    backwards  a read at `strong` covers what an earlier one at `strong` covered (R3)
    missed     a scan shows every key that exists all the time, where R + W > N (R9)
    flushed    no read of a majority shows a value that was flushed before (T5)

Types and buckets:

    counted, member       counters, sets, hashes, sorted sets and HyperLogLogs (`merging_types`)
    policy, expired       buckets with rules of their own (`bucket_rules`)

Mixed histories:

    last, partial         a key shows its last acknowledged write (`last_write`)
    entry, delivered, pending     a stream loses no entry, and its group misses none (`streams`)
    id, given             its ids grow, and no entry or element goes to two clients (`streams`, `last_write`)
    restored              the same in a cluster that was restored from a backup
    serial                racing steps on a key or a group fit one order (`serial_order`)

Histories of workers:

    given, taken          no job is given twice, or lost with another node (`jobs`)

Histories of impatient clients:

    late                  a write that its client has given up hides no later one (`late_writes`)

The cluster, mostly when all faults are over:

    epoch                 no two nodes have different topologies of one epoch (T3)
    death, unseen         gossip calls no running node dead, and finds every node again (`liveness`)
    handed                every hint reaches its owner (`handoff`)
    repaired, needless, tree     anti-entropy finds what differs, and nothing else (`anti_entropy`)
    collected             deleted and expired records are removed from every owner (`tombstones`)
    changed, surplus      a change of the members ends, and only owners keep copies (`members`)
    moved                 the new owners of a slot have its writes (`members`)
    known                 an owner is out only when enough others know its successor (`members`)
    votes                 a write counts only with the earlier and the next owners of a slot that moves (`members`)
    placed                a write is in the data centres that its level asks for (`datacenters`)
    filled                a node whose disk was lost gets its data back (`bootstrap`)
    linearizable          one order explains all replies about a linearizable key (`linearizability`)
    exception             no node raises one

What the checks let pass, but for those of mixed histories (`last_write`):

* A write with W = 1 counts as unknown if a disk was emptied later, a member was removed, or a record of its key was damaged.
  Reason: its only copy may be destroyed.
* Only one machine of a history loses data, and power fails only with `batch`. Reason: no node can restore what all have lost;
  `periodic` acknowledges before it syncs.
* A flush may remove a write that began before the flush ended. It may remove a later one only if its client has chosen a level
  without a majority, such as `one`. Reason: a node that has not heard of the flush writes to the old incarnation (T5).
* A flush with an unknown outcome may take effect until a later one does, unless a partition obliged its node to refuse it. A read
  of less than a majority may show a flushed value. Reason: Paxos may finish the flush later, and a minority may not know it.
* A read, scan, update or `SET` need not see an earlier write if their quorums need not meet. The last read has to see all.
  Reason: R + W ≤ N, a fallback node counted, or they were in different data centres (R2, R10).
* If members change, only majorities meet. If N changes, `all` counts as a majority, and numbers count for nothing. Reason:
  earlier and later owners share no more (T4).
* `placed`, `votes`, `moved` and `filled` skip writes for which a fallback node counted; the last three also those
  with W = 1. Reason: they are about quorums of owners. `lost` checks these writes, and `copies` the `SET`s among them.
* `moved` and `filled` skip flushed buckets and damaged keys; `votes` skips writes during which the move took a step. Reason:
  the owners that must have the write are not certain. `lost` checks these writes.
* If the tombstone of a `DEL` cannot be told from others, any tombstone from its time on counts. Reason: unlike a value, it
  does not name its command.
* Collected tombstones count as seen, and may be missing. Reason: all owners had them (V8).
* An increment of a session may be stored twice. Reason: its client repeats it (V9).
* No impatient client gives up sooner than the cluster while links fail, or while its node pauses briefly. Reason: no node can
  know of it then (R22).
* A version that replaced a `SET` before the reply counts in its place. Reason: the two are concurrent (V5).
* The order of a pipeline is not checked in the first two seconds, or while frames are reordered. A read may show a later
  write if another client uses the key, or a merge function runs. Reason: the cluster still forms; TCP keeps the order; a
  repair or a merge may bring the write (B1).
* A member may be missing once a removal was sent, unless that was refused. Reason: the removal may have taken effect.
* A HyperLogLog may have registers that are too great. Reason: other elements may have set them.
* Expiries may be off by the difference of the clocks. The last read of a bucket with a time to live may be empty, and keys
  with a short expiry are only checked to be collected. Reason: each node judges by its own clock. Mixed histories check short
  expiries.
* A linearizable value may expire at any time after its expiry. Reason: it expires by an agreed change (V10).
* Siblings may stay after a merge function has failed. Reason: it is not called again at once.
* Hints alone must make owners equal only if no node crashed and no hint was dropped. Repair must find nothing only if no
  frame was lost. Reason: repair brings what a coordinator forgot (R5).
* A running node may be called dead within 12 s of a fault. Reason: the suspicion may come from the fault (R6).
* A tenth of the histories may have too few acknowledged operations to count. They are checked all the same. Reason: faults
  are random.
"""
