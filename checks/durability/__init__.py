"""Checks that stored data survive crashes, damage and mistakes."""
