package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/tools/go/packages"
)

// target is a package whose code is changed.
type target struct {
	path, name, dir string
	files           []source
}

// source is a file with the changes that the command tries in it.
type source struct {
	name   string
	source []byte
	sites  []site
}

// run tries all changes that the options select, and prints the changes that no test notices.
func run(o *options) error {
	targets, err := load(o)
	if err != nil {
		return err
	}
	total := numberSites(targets)
	if total == 0 {
		fmt.Fprintln(o.out, "no place to change")
		return nil
	}
	dir, err := os.MkdirTemp("", "limpet-mutate-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	overlayFile, err := overlay(dir, targets, total)
	if err != nil {
		return err
	}
	ctx := context.Background()
	if o.limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, o.limit)
		defer cancel()
	}
	allowed, err := readAllowed()
	if err != nil {
		return err
	}
	var all tally
	selected := suites(o, targets)
	for _, su := range selected {
		sum, err := su.run(ctx, o, overlayFile, dir, allowed)
		if err != nil {
			return err
		}
		fmt.Fprintln(o.out, sum.String(su.name))
		all.add(sum)
	}
	if len(selected) > 1 {
		fmt.Fprintln(o.out, all.String("all packages"))
	}
	if o.minPercentage > 0 && all.efficacy() < o.minPercentage {
		return fmt.Errorf("tests noticed %.1f %% of the changes, at least %.1f %% are wanted: "+
			"write a test for each line above, or give the reason why it changes nothing in %s", all.efficacy(), o.minPercentage, allowedFile)
	}
	return nil
}

// load loads the packages and finds the changes that the options select.
func load(o *options) ([]target, error) {
	found, err := packages.Load(&packages.Config{
		Mode: packages.NeedName | packages.NeedFiles | packages.NeedCompiledGoFiles | packages.NeedSyntax |
			packages.NeedTypes | packages.NeedTypesInfo | packages.NeedImports | packages.NeedExportFile,
	}, o.packages...)
	if err != nil {
		return nil, err
	}
	changed, err := changedLines(o.diff)
	if err != nil {
		return nil, err
	}
	here, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	var targets []target
	for _, pkg := range found {
		if len(pkg.Errors) > 0 {
			return nil, pkg.Errors[0]
		}
		isTestHelper := strings.HasSuffix(pkg.Name, "test")
		if pkg.Name == "main" || isTestHelper || strings.Contains(pkg.PkgPath, "/api/") || len(pkg.GoFiles) == 0 {
			continue
		}
		t := target{path: pkg.PkgPath, name: pkg.Name, dir: filepath.Dir(pkg.GoFiles[0])}
		for i, file := range pkg.Syntax {
			name := pkg.CompiledGoFiles[i]
			short, err := filepath.Rel(here, name)
			if err != nil || !o.files.MatchString(short) {
				continue
			}
			content, err := os.ReadFile(name)
			if err != nil {
				return nil, err
			}
			sites := sitesOf(pkg, file, short, content)
			if changed != nil {
				sites = slices.DeleteFunc(sites, func(s site) bool { return !changed[short][s.line] })
			}
			t.files = append(t.files, source{name: name, source: content, sites: sites})
		}
		targets = append(targets, t)
	}
	drawSample(o, targets)
	return targets, nil
}

// numberSites assigns a number to each change, and returns the number of changes.
func numberSites(targets []target) int {
	n := 0
	for _, t := range targets {
		for _, f := range t.files {
			for i := range f.sites {
				f.sites[i].id = n
				n++
			}
		}
	}
	return n
}

// suite is a test binary with the changes that its tests must notice.
type suite struct {
	name, pkg, dir string
	args           []string
	sites          []site
	hasSingleTest  bool // the binary has a single test that reaches all changes
}

// suites returns the test binaries that the options select.
func suites(o *options, targets []target) []suite {
	var all []suite
	simulator := suite{name: "simulator", pkg: "./faults/sim", dir: "faults/sim", hasSingleTest: true, args: []string{
		"-test.run", "^TestScenarios$", "-seeds", fmt.Sprint(o.simulatorSeeds), "-first",
	}}
	for _, t := range targets {
		su := suite{name: t.path, pkg: t.path, dir: t.dir}
		if o.testPackage != "" {
			su.pkg, su.dir = "./"+filepath.ToSlash(filepath.Clean(o.testPackage)), o.testPackage
		}
		for _, f := range t.files {
			su.sites = append(su.sites, f.sites...)
		}
		simulator.sites = append(simulator.sites, su.sites...)
		if len(su.sites) > 0 {
			all = append(all, su)
		}
	}
	if o.simulatorSeeds > 0 {
		return []suite{simulator}
	}
	return all
}

// run builds the test binary and tries all changes.
func (su *suite) run(ctx context.Context, o *options, overlayFile, dir string, allowed []allowance) (tally, error) {
	binary := filepath.Join(dir, "judge.test")
	build := exec.CommandContext(ctx, "go", "test", "-vet=off", "-overlay", overlayFile, "-c", "-o", binary, su.pkg)
	out, err := build.CombinedOutput()
	if ctx.Err() != nil {
		return tally{untried: len(su.sites)}, nil
	}
	if err != nil {
		return tally{}, fmt.Errorf("the changed code of %s does not build: %w\n%s", su.pkg, err, out)
	}
	if _, err := os.Stat(binary); errors.Is(err, os.ErrNotExist) {
		return tally{missed: len(su.sites)}, nil // the package has no tests
	}
	// If a random test fails, it must not search for a shorter example or store it.
	quick := []string{"-rapid.shrinktime", "1ms", "-rapid.nofailfile", "-rapid.checks", strconv.Itoa(o.inputsPerTest)}
	if exec.CommandContext(ctx, binary, append(quick, "-test.list", "^$")...).Run() == nil { // fails if there are no random tests
		su.args = append(su.args, quick...)
	}
	defer removeFailureFiles(su.dir)()
	tests, err := su.recordReachedSites(ctx, binary, dir)
	if ctx.Err() != nil {
		return tally{untried: len(su.sites)}, nil
	}
	if err != nil {
		return tally{}, err
	}
	outcomes, printing := make([]outcome, len(su.sites)), sync.Mutex{}
	runParallel(o.workers, len(su.sites), func(i int) {
		outcomes[i] = su.trySite(ctx, binary, su.sites[i], tests)
		if outcomes[i] == lived && isAllowed(allowed, su.sites[i]) {
			outcomes[i] = equivalent
		}
		if outcomes[i] == lived || outcomes[i] == missed {
			s := su.sites[i]
			printing.Lock()
			defer printing.Unlock()
			fmt.Fprintf(o.out, "%s:%d: %s: %s: %s  {%s}\n", s.file, s.line, outcomes[i], s.fn, s.what, s.text)
		}
	})
	var sum tally
	for _, v := range outcomes {
		sum.count(v)
	}
	return sum, nil
}

// test is a test with the changes that it reaches. On a busy machine, its duration can be much
// longer than its processor time.
type test struct {
	name          string
	cpu, duration time.Duration
	reaches       map[int]bool
}

func cpuTime(p *os.ProcessState) time.Duration { return p.UserTime() + p.SystemTime() }

// recordReachedSites runs each test on the unchanged code, and records which changes it reaches.
func (su *suite) recordReachedSites(ctx context.Context, binary, dir string) ([]test, error) {
	names := []string{""}
	if !su.hasSingleTest {
		list := exec.CommandContext(ctx, binary, "-test.list", ".")
		list.Dir = su.dir
		out, err := list.Output()
		if err != nil {
			return nil, fmt.Errorf("list the tests of %s: %w", su.name, err)
		}
		names = slices.DeleteFunc(strings.Fields(string(out)), func(name string) bool { return !strings.HasPrefix(name, "Test") })
	}
	tests := make([]test, len(names))
	failures := make([]error, len(names))
	runParallel(2, len(names), func(i int) {
		file := filepath.Join(dir, fmt.Sprintf("%s-%d.reached", filepath.Base(su.dir), i))
		run := su.command(ctx, binary, []string{names[i]}, 0)
		run.Env = append(os.Environ(), "MUTANTS_REACHED="+file)
		start := time.Now()
		if out, err := run.CombinedOutput(); err != nil && ctx.Err() == nil {
			failures[i] = fmt.Errorf("%s %s fails on the unchanged code: %w\n%s", su.name, names[i], err, out[max(0, len(out)-4000):])
			return
		}
		tests[i] = test{name: names[i], cpu: cpuTime(run.ProcessState), duration: time.Since(start), reaches: map[int]bool{}}
		content, err := os.ReadFile(file)
		if err != nil {
			return // the test reaches no changes
		}
		for line := range bytes.FieldsSeq(content) {
			n := 0
			if _, err := fmt.Sscan(string(line), &n); err == nil {
				tests[i].reaches[n] = true
			}
		}
	})
	slices.SortStableFunc(tests, func(a, b test) int { return cmp.Compare(a.cpu, b.cpu) })
	return tests, errors.Join(failures...)
}

// command returns a command that runs tests. If bound is not 0, it limits the processor time,
// because a change can create an endless loop.
func (su *suite) command(ctx context.Context, binary string, names []string, bound time.Duration) *exec.Cmd {
	args := append([]string{"-test.failfast", "-test.timeout", "1h"}, su.args...)
	if !su.hasSingleTest {
		args = append(args, "-test.run", "^("+strings.Join(names, "|")+")$")
	}
	run := exec.CommandContext(ctx, binary, args...)
	if bound > 0 {
		limit := strconv.Itoa(int(bound/time.Second) + 1)
		run = exec.CommandContext(ctx, "sh", append([]string{"-c", `ulimit -t "$0" && exec "$@"`, limit, binary}, args...)...)
	}
	run.Dir = su.dir
	return run
}

// These limits divide the tests into three groups by their processor time. For each change, the
// group with the shortest tests runs first, because these tests notice most changes.
const (
	shortTest  = 50 * time.Millisecond
	mediumTest = time.Second
)

// trySite activates a change and runs the tests that reach it.
func (su *suite) trySite(ctx context.Context, binary string, s site, tests []test) outcome {
	var groups [3][]string
	var cpu, duration time.Duration
	for _, t := range tests {
		if !t.reaches[s.id] {
			continue
		}
		cpu, duration = cpu+t.cpu, duration+t.duration
		i := 0
		if t.cpu > mediumTest {
			i = 2
		} else if t.cpu > shortTest {
			i = 1
		}
		groups[i] = append(groups[i], t.name)
	}
	if duration == 0 {
		return missed
	}
	for _, names := range groups {
		if len(names) == 0 {
			continue
		}
		bounded, cancel := context.WithTimeout(ctx, 10*duration+time.Minute) // ends tests that wait forever
		run := su.command(bounded, binary, names, 5*cpu+5*time.Second)
		run.Env = append(os.Environ(), fmt.Sprintf("MUTANT=%d", s.id))
		err := run.Run()
		cancel()
		if ctx.Err() != nil {
			return untried
		}
		if err != nil {
			return killed
		}
	}
	return lived
}
