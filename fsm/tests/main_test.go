package fsm_test

import (
	"os"
	"runtime"
	"runtime/debug"
	"testing"
)

// gcPercent makes garbage collections rare. Most tests have a small state and copy parts of it for each command: with the
// default, a quarter of the processor time would be garbage collection.
const gcPercent = 400

func TestMain(m *testing.M) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	runtime.MemProfileRate = 0
	os.Exit(m.Run())
}
