"""The command that builds a client program in Go.

These programs only wait for a server, so optimising them takes longer than it saves. All of them use the same flags, because
Go compiles its standard library once for each set of flags.
"""

GO_BUILD = "env", "GOGC=400", "go", "build", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-w"
