"""Publish and subscribe (R12): which node has subscribers of what, and the messages on their way to them."""
