"""This package replicates plain reads and writes by quorums (Dynamo, section 4.5; R1 to R3).

The coordinator's side is in reads/ and writes/, and the owners' side in replica.py and owner/. Each write is coordinated once, by
an owner, to which forwarding.py brings it. A node logs a write before it sends or acknowledges it. Read writes/write.py first.
"""
