package bpf

import "embed"

// Core contains the files of the core directory: the data plane's rules, which use no map, clock or packet.
//
//go:embed core/*.h
var Core embed.FS
