"""This package has the commands on the node and the cluster: members, buckets, users, backups and INFO.

A change of members, buckets or users takes effect through the topology document (T2). Read server_info.py first.
"""
