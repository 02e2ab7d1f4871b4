"""RDB, the format of Redis's snapshot files and of the payloads of DUMP and RESTORE."""
