"""Linearizable keys (R7, V10): a proposer orders their operations, and a majority of the owners votes."""
