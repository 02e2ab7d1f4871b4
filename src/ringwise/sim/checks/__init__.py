"""The checks of a history. Each violation begins with the name of its check.

Reads and writes (`operations`):

    lost       an acknowledged write is part of what `all` reads at the end (V1)
    copies     when a write is acknowledged, as many nodes have stored it as its level asks for (R2)
    ghost      a refused write was not applied
    twice      an operation is coordinated once. Only a blind write may be sent to a second owner (R1), or written again (V5)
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
    restored              the same in a cluster that was restored from a backup
    serial                racing steps on a key or a group fit one order (`serial_order`)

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
"""
