"""The copies that a node stores as an owner: writes and reads that coordinators send it."""
