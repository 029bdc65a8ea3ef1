package testkit

import (
	"flag"
	"strconv"
	"sync"
	"testing"

	"pgregory.net/rapid"
)

const (
	// defaultChecks is the number of random cases for each property test.
	defaultChecks = 20
	// defaultSeed is the seed for the random cases.
	defaultSeed = 1
)

// Check calls property with random cases, and fails the test if one of them fails. The flags
// -rapid.checks and -rapid.seed set the number of cases and the seed. With -rapid.seed=0, each run
// tries other cases.
func Check(t *testing.T, property func(*rapid.T)) {
	t.Helper()
	setDefaults()
	rapid.Check(t, property)
}

// setDefaults sets the flags -rapid.checks and -rapid.seed, unless they are on the command line.
var setDefaults = sync.OnceFunc(func() { //nolint:gochecknoglobals // runs once in each test program
	named := map[string]bool{}
	flag.Visit(func(f *flag.Flag) { named[f.Name] = true })
	for name, value := range map[string]string{"rapid.checks": strconv.Itoa(defaultChecks), "rapid.seed": strconv.Itoa(defaultSeed)} {
		if named[name] {
			continue
		}
		if err := flag.Set(name, value); err != nil {
			panic(err)
		}
	}
})
