package testkit

import (
	"flag"
	"strconv"
	"testing"
	"time"
)

// Patience limits each wait of a test with real processes or sockets. It only ends tests that would hang, so it is far
// longer than a busy machine needs.
const Patience = 2 * time.Minute

// WaitFor waits in real time until isMet returns true. After [Patience], it stops the test with an error that names the
// condition.
func WaitFor(tb testing.TB, condition string, isMet func() bool) {
	tb.Helper()
	const longestPause = 100 * time.Millisecond
	end := time.Now().Add(Patience)
	for pause := 5 * time.Millisecond; !isMet(); pause = min(longestPause, pause+pause/2) {
		if time.Now().After(end) {
			tb.Fatalf("waited %s for %s", Patience, condition)
		}
		time.Sleep(pause)
	}
}

// SetParallel lets n parallel tests run at a time, unless the flag -parallel is given. The default is the number of
// processors, which is too low for tests that mostly wait for other processes. TestMain must call it before m.Run.
func SetParallel(n int) {
	if err := flag.Set("test.parallel", strconv.Itoa(n)); err != nil { // m.Run parses the command line later
		panic(err)
	}
}
