module ringwise.test/valkey-go

go 1.27

require github.com/valkey-io/valkey-go v1.0.81

require golang.org/x/sys v0.50.0 // indirect
