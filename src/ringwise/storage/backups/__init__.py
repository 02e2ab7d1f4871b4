"""The files of a backup: snapshots, manifests and archives (S8)."""
