package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// The scenario "classes" judges stateful classes from outside. Each language has its own workers, and a class with the
// name of the language, which keeps a list for each key (see [listClass]). The scenario has four phases:
//
//  1. Clients begin to call the classes over HTTP. If the class has a store, each fault of [writeFaults] hits a key of
//     its own. So the controls fail in every run, however short it is. Then faults hit the steps of the class in Go,
//     and the nodes while it cuts its lists.
//     A stored class also gets the clients of classes_parking.go and classes_races.go.
//  2. Random faults hit the nodes, the workers, the network and the writes.
//  3. The faults end, and the clients get their last answers.
//  4. All workers are killed and restarted, so that only saved lists remain. Then each key is read, if necessary
//     until its timers have fired. The stored list of a stored class is also read at each node (classes_items.go).
//
// The checker check.Lists gets only the calls of the clients, and check.MethodSteps only the records of the workers. The
// program must not contain Porcupine, so the scenario also writes the calls to [CallsFile], and the tests of this package
// pass them to Porcupine.
const (
	classesScenario = "classes"
	classesDuration = time.Minute
	// CallsFile is the file in [Config.Dir] to which the scenario "classes" writes each [history.ListCall] as a line.
	CallsFile = "calls.jsonl"
	// answerPatience limits the wait for an answer while there are no random faults.
	answerPatience = 90 * time.Second
)

// Languages returns the languages in which the scenario "classes" has workers.
func Languages() []string { return []string{"python", "typescript", "go"} }

// classKind is a way in which the class keeps its list. Each worker program gets the name of the kind. To add a kind,
// add a row to [classKinds], and a class with the same methods to each program.
type classKind struct {
	name string
	// hasStore is true if the class writes to the lab's [listStore].
	hasStore, ignoresFence bool
}

// withoutLastCall is the kind of class that doesn't restore last_call when it loads a list.
const withoutLastCall = "no-last-call"

// storedKind is the kind of class whose list the cluster stores. Its failed calls must leave nothing, and it has timers,
// stored lists and a shared method.
const storedKind = "stored"

// classKinds returns the default kind, and then the others. The last two are controls, which must cause anomalies.
func classKinds() []classKind {
	return []classKind{
		{name: "saved", hasStore: true},
		{name: storedKind},
		{name: "no-fence", hasStore: true, ignoresFence: true},
		{name: withoutLastCall, hasStore: true},
	}
}

// classKind returns the configured kind of class.
func (c *Config) classKind() (classKind, error) {
	var names []string
	for _, k := range classKinds() {
		if c.Class == "" || c.Class == k.name {
			return k, nil
		}
		names = append(names, k.name)
	}
	return classKind{}, fmt.Errorf("--class is %q: must be one of %s", c.Class, strings.Join(names, ", "))
}

func (c *Config) validateClasses() error {
	if c.Scenario != classesScenario && (c.Class != "" || len(c.Languages) > 0) {
		return fmt.Errorf("--scenario is %q: must be %s with --class or --languages", c.Scenario, classesScenario)
	}
	for i, language := range c.Languages {
		if !slices.Contains(Languages(), language) || slices.Contains(c.Languages[:i], language) {
			return fmt.Errorf("--languages contains %q: must contain any of %s, each once", language, strings.Join(Languages(), ", "))
		}
	}
	_, err := c.classKind()
	return err
}

// classRun is a run of the scenario "classes".
type classRun struct {
	lab       *Lab
	kind      classKind
	languages []string
	store     *listStore // nil if the kind of class has no store
	clients   *listClients
	// faultsBegan and faultsEnded enclose the random faults.
	faultsBegan, faultsEnded time.Time
	parking                  parkingByClass // nil unless the nodes park keys soon
}

func callClassesUnderFaults(ctx context.Context, l *Lab, _ *client) (string, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	kind, err := l.cfg.classKind()
	if err != nil {
		return "", err
	}
	r := &classRun{lab: l, kind: kind, languages: l.cfg.Languages, clients: newListClients(l)}
	if len(r.languages) == 0 {
		r.languages = Languages()
	}
	storeURL := ""
	if kind.hasStore {
		r.store = newListStore(kind.ignoresFence)
		if storeURL, err = r.store.serve(ctx, l.hostNetwork.labAddr()); err != nil {
			return "", err
		}
	}
	if err := r.startWorkers(ctx, storeURL); err != nil {
		return "", err
	}
	exits := make(chan error, 1)
	go func() { exits <- l.watchWorkers(ctx) }()
	played := r.play(ctx)
	cancel()
	calls, problems := r.clients.results()
	markCallsInDrains(calls, l.history.History())
	figures, judged := r.judge(calls)
	return figures, errors.Join(played, <-exits, problems, judged, writeLines(filepath.Join(l.dir, CallsFile), calls))
}

// play runs the four phases of the scenario.
func (r *classRun) play(ctx context.Context) error {
	l := r.lab
	stopClients := r.clients.start(ctx, r.languages)
	kinds := l.faultKindsForClasses()
	var err error
	if r.store != nil {
		err = inParallel(r.languages, func(class string) error { return r.aimWriteFaults(ctx, class) })
		kinds = append(kinds, r.randomWriteFaults()...)
	}
	if slices.Contains(r.languages, goClassName) {
		err = errors.Join(err, r.aimStepFaults(ctx))
		r.aimNodeFaults(ctx)
	}
	faults, cancel := context.WithTimeout(ctx, cmp.Or(l.cfg.Duration, classesDuration))
	defer cancel()
	r.faultsBegan = time.Now()
	l.injectRandomFaults(faults, kinds)
	r.faultsEnded = time.Now()
	l.history.Add(history.Event{Kind: history.FaultsEnded})
	l.logf("all faults have ended; waiting for the last answers")
	err = errors.Join(err, l.resumeWorkers(ctx), r.awaitParking(ctx), stopClients())
	for _, w := range l.workerProcesses {
		l.stopWorkerProcess(w, syscall.SIGKILL)
		err = errors.Join(err, l.startWorkerProcess(w))
	}
	return errors.Join(err, inParallel(r.languages, func(class string) error { return r.clients.readAllKeys(ctx, class) }))
}

// inParallel calls do for all items at the same time, and returns their errors.
func inParallel[T any](items []T, do func(T) error) error {
	errs := make([]error, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { errs[i] = do(item) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// The files that the workers in Python and TypeScript need, relative to the root of the repository.
const (
	pythonLibrary        = "sdk/python"
	pythonListWorker     = pythonDir + "/list_worker.py"
	typeScriptLibrary    = "sdk/typescript/dist"
	typeScriptListWorker = "sdk/typescript/test/programs/list.mjs"
)

// startWorkers starts the workers of all languages, and waits until they are live. Their names are python-1 and so on.
func (r *classRun) startWorkers(ctx context.Context, storeURL string) error {
	l := r.lab
	for _, language := range r.languages {
		for i := range l.cfg.Workers {
			w := &workerProcess{token: l.token, WorkerConfig: WorkerConfig{Name: language + "-" + strconv.Itoa(i+1)}}
			var needed []string
			switch language {
			case "python":
				w.program, w.env = []string{sdk2Python, pythonListWorker, w.Name, r.kind.name, storeURL}, []string{"PYTHONPATH=" + pythonLibrary}
				needed = []string{sdk2Python, pythonListWorker}
			case "typescript":
				w.program = []string{"node", typeScriptListWorker, w.Name, r.kind.name, storeURL}
				needed = []string{typeScriptLibrary, typeScriptListWorker}
			default:
				w.Count, w.Slots, w.Class, w.Store = 1, workerSlots, r.kind.name, storeURL
			}
			w.env = append(w.env, "LIMPET_BIN="+l.cfg.Bin) // for the companion
			for _, file := range needed {
				if _, err := os.Stat(file); err != nil {
					return fmt.Errorf("%s is missing: run `make deps NAME=libraries` in the repository and start this scenario there, or use --languages go", file)
				}
			}
			if err := errors.Join(l.addWorkerProcess(w), l.startWorkerProcess(w)); err != nil {
				return err
			}
		}
	}
	l.cfg.Workers = len(l.workerProcesses) // for the report
	return inParallel(l.workerProcesses, func(w *workerProcess) error {
		_, err := l.awaitLive(ctx, w)
		return err
	})
}

// watchWorkers returns when ctx ends, with an error for each worker process that has ended without a signal.
func (l *Lab) watchWorkers(ctx context.Context) error {
	exits := map[*devcluster.Process]error{}
	for sleep(ctx, pollInterval) == nil {
		for _, w := range l.workerProcesses {
			if p := w.currentProcess(); !p.Running() && p.StopSignal() == 0 && exits[p] == nil {
				exits[p] = fmt.Errorf("%s ended by itself at %v: %s", w.Name, l.history.Since(time.Now()), describeExit(p.ExitCode()))
			}
		}
	}
	return errors.Join(slices.Collect(maps.Values(exits))...)
}

// resumeWorkers ends the drains whose end has not reached the cluster because of another fault.
func (l *Lab) resumeWorkers(ctx context.Context) error {
	all, err := l.workers(ctx)
	for _, w := range all {
		if w.GetLease() == "live" && w.GetMode() == "draining" {
			// Ignore the error: the worker's process may have ended.
			_ = l.setMode(ctx, w.GetId(), limpetv1.WorkerMode_WORKER_MODE_ACTIVE, 0)
		}
	}
	return err
}

// faultKindsForClasses returns the faults of nodes, workers and the network. Faults of workers are more frequent than
// usual. The lab can't control the nodes' clocks, and controls their disks only for a stored class.
func (l *Lab) faultKindsForClasses() (kinds []faultKind) {
	for _, k := range l.faultKinds() {
		switch k.name {
		case wrongClock:
			continue
		case diskStalls, diskFails, diskIsSlow, diskFull, diskForgotten:
			if !l.controlsDisks() {
				continue
			}
			k.weight *= 2
		case workersKill, workersFreeze, workersRestart, workerDrain, cutWorkers:
			k.weight = workerFaultWeight
		}
		if k.needsNetwork && l.links == nil {
			l.leftOut = append(l.leftOut, k.name)
		}
		kinds = append(kinds, k)
	}
	return kinds
}

const workerFaultWeight, writeFaultWeight = 12, 7

// writeFault is a fault that hits a worker while it saves a list. The worker gets no answer from the store.
type writeFault struct {
	name        string
	isLate      bool // see [writeTrap]
	killsWorker bool
}

func writeFaults() []writeFault {
	return []writeFault{
		{name: "worker killed after its write", killsWorker: true},
		{name: "worker killed, and its write late", killsWorker: true, isLate: true},
		{name: "write late", isLate: true},
	}
}

// beginWriteFault waits for up to patience until the trap has caught a write. Its results are as for [faultKind].
func (r *classRun) beginWriteFault(ctx context.Context, f writeFault, trap *writeTrap, patience time.Duration) (string, func(), error) {
	l := r.lab
	write, ok := r.store.awaitWrite(ctx, trap, patience)
	if !ok {
		return "", nil, nil
	}
	target := write.Worker + " at key " + write.Key
	for _, w := range l.workerProcesses {
		if f.killsWorker && w.Name == write.Worker && l.injector.reserve(w.Name) {
			l.stopWorkerProcess(w, syscall.SIGKILL)
			return target, func() { l.reviveWorkerProcess(w) }, nil
		}
	}
	return target, func() {}, nil
}

// randomWriteFaults returns faults that hit the next write of a random class.
func (r *classRun) randomWriteFaults() (kinds []faultKind) {
	for _, f := range writeFaults() {
		begin := func(ctx context.Context, chance *rand.Rand) (string, func(), error) {
			class := r.languages[chance.IntN(len(r.languages))]
			trap := r.store.setTrap(writeTrap{class: class, isLate: f.isLate, overtakers: chance.IntN(4)})
			return r.beginWriteFault(ctx, f, trap, methodTimeout)
		}
		kinds = append(kinds, faultKind{f.name, writeFaultWeight, false, time.Second / 2, 3 * time.Second, begin})
	}
	return kinds
}

// aimWriteFaults lets each fault of a write hit an append to a new key. Two more appends follow, which a late write
// erases unless the store refuses it. Then the first fault hits a method that has started a call of its own key.
func (r *classRun) aimWriteFaults(ctx context.Context, class string) error {
	const laterAppends = 2
	faults := append(writeFaults(), writeFaults()[0])
	ctx, cancel := context.WithTimeout(ctx, time.Duration(len(faults))*answerPatience)
	defer cancel()
	c := r.clients.newClient(class, 0)
	for i, f := range faults {
		key := "aimed-" + strconv.Itoa(i+1)
		trap := r.store.setTrap(writeTrap{class: class, key: key, isLate: f.isLate, overtakers: laterAppends})
		var fault sync.WaitGroup
		fault.Go(func() {
			r.lab.inject(ctx, f.name, func() (string, func(), error) { return r.beginWriteFault(ctx, f, trap, answerPatience) })()
		})
		if i == len(faults)-1 {
			c.follow(ctx, key)
		}
		for completed := 0; completed <= laterAppends && ctx.Err() == nil; {
			if c.append(ctx, key) {
				completed++
			}
		}
		fault.Wait()
		if ctx.Err() != nil {
			return fmt.Errorf("%s/%s completes no appends after the fault %q: %w", class, key, f.name, ctx.Err())
		}
	}
	return nil
}
