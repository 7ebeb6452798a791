// Package sshclients has the scenarios with other people's SSH clients, and with OpenSSH's own tests.
package sshclients

import (
	"testing"

	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }
