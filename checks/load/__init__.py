"""Checks of heavy, long and hostile use."""
