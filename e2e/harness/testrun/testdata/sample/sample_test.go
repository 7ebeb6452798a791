// Package sample has tests that end in each way.
package sample

import (
	"os"
	"testing"
)

func TestGood(t *testing.T) { t.Log("a detail") }

func TestSkipped(t *testing.T) { t.Skip() }

func TestMixed(t *testing.T) {
	t.Run("good", func(*testing.T) {})
	t.Run("it's bad (1+1)", func(t *testing.T) { t.Error("the reason is", os.Getenv("STTCP_SEED")) })
}

func TestCrash(*testing.T) { os.Exit(3) }
