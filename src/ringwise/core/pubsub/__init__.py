"""Publish and subscribe (R13): which node has subscribers of what, and the messages on their way to them."""
