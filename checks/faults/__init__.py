"""Checks of what clients see while nodes fail."""
