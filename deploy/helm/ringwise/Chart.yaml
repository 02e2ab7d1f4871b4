apiVersion: v2
name: ringwise
description: A leaderless, replicated key-value store behind the Redis protocol
version: 0.10.0
appVersion: "0.10.0"
