"""What bench/, checks/ and tests/ share: processes, ports, networks, load and reports."""
