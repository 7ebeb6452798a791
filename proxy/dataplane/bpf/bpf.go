// Package bpf contains the sources of the data plane. e2e/model imports it, so that Go compiles the model again when
// they have changed.
package bpf

import "embed"

// Core contains the files of the core directory: the data plane's rules, which use no map, clock or packet.
//
//go:embed core/*.h
var Core embed.FS
