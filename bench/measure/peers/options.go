package peers

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/internal/text/choice"
)

const (
	maxInFlight = 1000
	maxKeys     = 1_000_000
)

type options struct {
	paths            []path // only with the selected systems, keys and loads
	rounds           int
	warmup, duration time.Duration
	syncDelay        time.Duration
	baseline         string // a program, or empty
}

// parseOptions reads the command line. After an unknown flag, it writes all flags to usage. For -help, it then returns
// [flag.ErrHelp].
func parseOptions(args []string, usage io.Writer) (*options, error) {
	var pathNames []string
	for _, p := range allPaths() {
		pathNames = append(pathNames, p.name)
	}
	systemNames := choice.Lower(allSystems())

	o := &options{}
	flags := flag.NewFlagSet("peer-bench", flag.ContinueOnError)
	flags.SetOutput(io.Discard) // the caller prints errors
	flags.IntVar(&o.rounds, "rounds", 3, "number of measurements for each figure")
	// After a shorter warm-up, Limpet's finished runs would still be in memory, and it would not pay for its history.
	flags.DurationVar(&o.warmup, "warmup", 30*time.Second, "minimum duration of the warm-up after each start; it also lasts until each key was called")
	flags.DurationVar(&o.duration, "duration", 4*time.Second, "duration of each measurement")
	flags.DurationVar(&o.syncDelay, "sync-delay", 0, "time to add to each sync of each system, as on a slower disk")
	flags.StringVar(&o.baseline, "baseline", "", "also measure the nodes of this other limpet program, with the libraries of the work tree")
	keys := flags.Int("keys", 0, "number of keys (default 10000, and 1000 for stored classes and steps)")
	pathList := flags.String("paths", strings.Join(pathNames, ","), "comma-separated paths to measure")
	systemList := flags.String("systems", strings.Join(systemNames, ","), "comma-separated systems to measure")
	loadList := flags.String("loads", "", "comma-separated numbers of calls in flight (default 1,64 for HTTP, 16,256 for go, and 25 to 1000 for streams)")
	if err := flags.Parse(args); err != nil {
		flags.SetOutput(usage)
		flags.PrintDefaults()
		return nil, err
	}
	if flags.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q: only flags are allowed", flags.Arg(0))
	}
	if err := o.check(); err != nil {
		return nil, err
	}
	if *keys < 0 || *keys > maxKeys {
		return nil, &bench.OptionError{Option: "keys", Got: strconv.Itoa(*keys), Want: fmt.Sprintf("from 1 to %d, or 0 for the default", maxKeys)}
	}
	paths, err := parseNames("paths", *pathList, pathNames)
	if err != nil {
		return nil, err
	}
	systems, err := parseNames("systems", *systemList, systemNames)
	if err != nil {
		return nil, err
	}
	loads, err := parseLoads(*loadList)
	if err != nil {
		return nil, err
	}
	if o.paths = selectPaths(paths, systems, *keys, loads); len(o.paths) == 0 {
		return nil, &bench.OptionError{Option: "paths", Got: *pathList, Want: "a list with a path of the systems: jetstream has only go and streams, and restate lacks streams"}
	}
	for i := range o.paths {
		if o.baseline != "" {
			o.paths[i].systems = append(o.paths[i].systems, baseline)
		}
	}
	return o, nil
}

func (o *options) check() error {
	switch {
	case o.rounds < 1:
		return &bench.OptionError{Option: "rounds", Got: strconv.Itoa(o.rounds), Want: "at least 1"}
	case o.warmup < 0:
		return &bench.OptionError{Option: "warmup", Got: o.warmup.String(), Want: "at least 0s"}
	case o.duration <= 0:
		return &bench.OptionError{Option: "duration", Got: o.duration.String(), Want: "more than 0s"}
	case o.syncDelay < 0:
		return &bench.OptionError{Option: "sync-delay", Got: o.syncDelay.String(), Want: "at least 0s"}
	}
	return nil
}

// parseNames splits a list with commas, and checks that it has only allowed names.
func parseNames(option, list string, allowed []string) ([]string, error) {
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.Contains(allowed, name) {
			return nil, &bench.OptionError{Option: option, Got: list, Want: choice.Or(allowed) + ", or several with commas"}
		}
	}
	return names, nil
}

// parseLoads returns the different numbers of a list with commas in ascending order, or nil if the list is empty.
func parseLoads(list string) ([]int, error) {
	if list == "" {
		return nil, nil
	}
	var loads []int
	for text := range strings.SplitSeq(list, ",") {
		load, err := strconv.Atoi(text)
		if err != nil || load < 1 || load > maxInFlight {
			return nil, &bench.OptionError{Option: "loads", Got: list, Want: fmt.Sprintf("numbers from 1 to %d, with commas", maxInFlight)}
		}
		loads = append(loads, load)
	}
	slices.Sort(loads)
	return slices.Compact(loads), nil
}

// selectPaths returns the named paths that at least one of the systems has. If keys is 0 or loads is nil, each path
// keeps its own value.
func selectPaths(names, systems []string, keys int, loads []int) (selected []path) {
	for _, p := range allPaths() {
		p.systems = slices.DeleteFunc(slices.Clone(p.systems), func(system string) bool {
			return !slices.Contains(systems, strings.ToLower(system))
		})
		p.keys = cmp.Or(keys, p.keys)
		if loads != nil {
			p.loads = loads
		}
		if slices.Contains(names, p.name) && len(p.systems) > 0 {
			selected = append(selected, p)
		}
	}
	return selected
}
