"""Linearizable keys (R7, V10): ordinary records with a mark, which only agreed steps change."""
