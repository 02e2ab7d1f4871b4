"""Automatic scaling: observer.py measures the load, policy.py decides, and autoscaler.py acts through a provider."""
