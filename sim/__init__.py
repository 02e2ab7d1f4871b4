"""A deterministic simulator: real nodes run in virtual time, under faults, and keep the promises of docs/internals/protocol.md.

A seed determines a whole history. Read simulator.py first.

    nodes, link                  build and connect the nodes of every cluster in one process
    lockstep                     such a cluster that a test or a benchmark moves step by step
    simulator                    one history from one seed, from the first node to the last check
    scenario, workload, nemesis  the conditions of a history, what clients do, and the faults
    cluster, machine             the machines, and on each of them the real node
    scheduler, network, connection, disk, engine, worker     the virtual parts, in place of those in `runtime` and `storage`
    history, witness             what clients saw, and every version that nodes wrote
    checks                       the promises, one check for each
    mixed, mixed_workload, races, backups, small_ring        histories that combine features
    streams, messages, patches, slices                       further features of these histories
    jobs                         histories of workers, while one owner is away or the cluster is split
    copies                       histories in which a disk is put back, cloned or moved
    healing                      histories in which the cluster heals without an operator
    crash_points                 a power failure at each durable step of a change of the members
    notes                        results of a long run, which goes on where it stopped
    quorum_pairs, gossip         figures: stale reads by R and W, and membership in large clusters

**How to read a failing history.** This one is shortened. Its nodes have a bug: some reads ask only one owner.

    seed 4         3 nodes, periodic    833 operations   8 faults   70% acknowledged  FAILS
        stale: k14: #271 misses #235
              18215.0  #235 client 2 at n1: SET k14 k14.235 (quorum)  ok at 18217.2
              23040.0  #271 client 4 at n3: RW.GET k14 (quorum)  ok at 23040.4: k14.158
        what happened around the first violation:
              11180.7  #158 client 1 at n2: SET k14 k14.158 (quorum)  ok at 11182.7
              11180.9  n2 writes k14.158 as 66e4/e136/3:1, stamp 1700000011180.4, over {2402/4982/16:1, e00d/b32b/8:2}
              13396.0  fault: partition: n3 | n1 n2
              18215.0  #235 client 2 at n1: SET k14 k14.235 (quorum)  ok at 18217.2
              18215.2  n1 writes k14.235 as e00d/b32b/8:3, stamp 1700000018215.2, over {2402/4982/16:1, 66e4/e136/3:1, …}
              23040.0  #271 client 4 at n3: RW.GET k14 (quorum)  ok at 23040.4: k14.158
        again: python -m sim --seed 4 --trace

1. Begin with the first violation. `stale` names the check: `checks` says which promise it tests, and by which rule. Below it are
   the operations that show it, with start, client, command, level, outcome and end, in virtual milliseconds. A value names its
   write: #158 wrote `k14.158`.
2. Read on from the top. There are the operations on this key, the versions that nodes wrote, and all faults. Here, n3 was cut off
   when #235 was written. Its read ended after 0.4 ms, so it asked no other node, although `quorum` needs two.
3. `over {…}` are the dots that a version replaces, each as `node/incarnation/key epoch:counter`. Two versions are siblings if
   neither replaces the other.
4. Run the last line, with `--key k14`, to see each message about the key. The history stays the same, also when you add prints.
5. When you know the cause, write a small test for it, and add the seed to `tests/sim/test_simulator.py`.
"""
