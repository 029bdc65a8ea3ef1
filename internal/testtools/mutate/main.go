// The command mutate changes the code in small ways, one change at a time, and lists the changes
// that no test notices.
//
//	go run ./internal/testtools/mutate ./scheduler          all changes of a package, with its own tests
//	go run ./internal/testtools/mutate -diff main ./...     changes on lines that differ from main
//	go run ./internal/testtools/mutate -sim 400 -sample 60  60 random changes, with the simulator
//
// All changes are compiled into one test binary. An environment variable selects the change that is
// active. So a change needs no compilation, only the tests that reach it. A thousand changes take
// minutes, and would take a day with a compilation for each.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"runtime"
	"time"
)

// options contains the options of the command line.
type options struct {
	packages       []string
	diff           string
	files          *regexp.Regexp
	sampleSize     int
	seed           uint64
	simulatorSeeds int
	workers        int
	limit          time.Duration
	minPercentage  float64
	testPackage    string
	inputsPerTest  int
	out            io.Writer
}

func main() {
	o := options{out: os.Stdout}
	files := flag.String("files", "", "only change files whose path matches this `expression`")
	flag.StringVar(&o.diff, "diff", "", "only change lines that differ from this git `revision`")
	flag.IntVar(&o.sampleSize, "sample", 0, "try a random sample of this many `changes`")
	flag.Uint64Var(&o.seed, "seed", 1, "`seed` of the random sample")
	flag.IntVar(&o.simulatorSeeds, "sim", 0, "use this many `seeds` of the simulator instead of the tests of the packages")
	flag.StringVar(&o.testPackage, "by", "", "use the tests in this `directory`, such as fsm for changes in fsm/state")
	flag.IntVar(&o.inputsPerTest, "checks", 100, "number of `inputs` for each random test; fewer inputs take less time, but find less")
	flag.IntVar(&o.workers, "workers", runtime.GOMAXPROCS(0), "number of `changes` that are tried at the same time")
	flag.DurationVar(&o.limit, "limit", 0, "stop after this `time`, and print how many changes were not tried; 0 for no limit")
	flag.Float64Var(&o.minPercentage, "least", 0, "fail if the tests notice less than this `percentage` of the changes that they reach")
	flag.Parse()
	o.packages = flag.Args()
	var err error
	if o.files, err = regexp.Compile(*files); err == nil {
		err = run(&o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutate:", err)
		os.Exit(1) //nolint:forbidigo // this is main
	}
}
