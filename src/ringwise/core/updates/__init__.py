"""Updates (R11, R12, R14): steps run while their key or group is reserved, and blocked commands wait for members."""
