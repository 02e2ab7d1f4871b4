"""Checks of clusters that grow, shrink and heal."""
