"""This package has the commands on hashes, sets, sorted sets, lists and geo indexes.

They see members through a view, and change them through core/operations/, so one function serves every size. Read
hashes.py first.
"""
