//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// This file measures what folders cost. It needs Linux. The workers of all languages have two stored classes, and only
// folderClass has a folder. Their method add raises a counter, and returns whether the folder, or else the key, is new.

const (
	bareClass   = "bare"
	folderClass = "checkout"
	// folderWorkerCommand is the first argument with which this program starts itself as the worker.
	folderWorkerCommand = "folder-worker"
	// warmUpPairs is the number of pairs of calls that a new worker gets before the measured ones.
	warmUpPairs = 50
	// creatingCalls is the number of calls in flight while the large disk is filled.
	creatingCalls = 256
)

type bareCount struct {
	limpet.Stored[struct {
		Count int `json:"count"`
	}]
}

func (b *bareCount) add(limpet.Context, any) (bool, error) {
	b.State.Count++
	return b.State.Count == 1, nil
}

type folderCount struct {
	bareCount

	Folder limpet.Folder `sticky:"SOFT"`
}

func (f *folderCount) add(limpet.Context, any) (bool, error) {
	f.State.Count++
	return f.Folder.IsNew(), nil
}

func runFolderWorker(ctx context.Context) error {
	client, err := limpet.New()
	if err != nil {
		return err
	}
	bare := limpet.NewClass(client, bareClass, func() *bareCount { return &bareCount{} }, limpet.ClassOptions{})
	limpet.NewMethod(bare, "add", (*bareCount).add)
	withFolder := limpet.NewClass(client, folderClass, func() *folderCount { return &folderCount{} }, limpet.ClassOptions{})
	limpet.NewMethod(withFolder, "add", (*folderCount).add)
	worker, err := limpet.NewWorker(client, "folders", limpet.WithClasses(bare, withFolder), limpet.WithSlots(creatingCalls))
	if err != nil {
		return err
	}
	return worker.Run(ctx)
}

type folderTrial struct {
	*testbed.Cluster

	commands       map[string][]string // of the workers, by language
	languages      []string
	pairs, folders int
	client         *limpet.Client
}

func measureFolders(ctx context.Context, args []string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	t := &folderTrial{commands: map[string][]string{
		"go":         {self, folderWorkerCommand},
		"python":     {testbed.Python, testbed.Workers + "folder_cases.py"},
		"typescript": {"node", "--import", testbed.TypeScriptLoader, testbed.Workers + "folder_cases.mts"},
	}}
	flags := newFlags()
	parts := choiceFlag(flags, "parts", "calls", "start")
	languages := choiceFlag(flags, "languages", "go", "python", "typescript")
	flags.IntVar(&t.pairs, "pairs", 200, "number of pairs of cold calls, with and without a folder")
	flags.IntVar(&t.folders, "folders", 50_000, "number of folders on the disk of a starting worker")
	if err := parse(flags, args, "pairs", "folders"); err != nil {
		return err
	}
	t.languages = *languages
	steps := map[string]func(context.Context) error{"calls": t.measureColdCalls, "start": t.measureStarts}
	// Most keys of a large disk are parked, so the nodes read them from their own disks for a sweep.
	parkAfter := map[string]time.Duration{"start": time.Second}
	for _, part := range *parts {
		d := &devcluster.Cluster{Balanced: true, ParkAfter: parkAfter[part]}
		err := testbed.RunWithCluster(ctx, d, func(ctx context.Context, c *testbed.Cluster) (err error) {
			t.Cluster = c
			if t.client, err = c.NewClient(); err != nil {
				return err
			}
			return steps[part](ctx)
		})
		if err != nil {
			return err
		}
		fmt.Println()
	}
	return nil
}

// measureColdCalls calls new keys, and then the same keys again after a restart of the worker.
func (t *folderTrial) measureColdCalls(ctx context.Context) error {
	table := testbed.NewTable(os.Stdout, "Worker", "Folder", "Without (ms)", "With (ms)", "Difference in a pair (ms): median", "p90", "p99")
	for _, language := range t.languages {
		for _, kind := range []string{"new", "kept"} {
			worker, err := t.StartWorker(ctx, t.diskEnv(language), t.commands[language]...)
			if err != nil {
				return err
			}
			times := map[string][]float64{}
			var differences []float64
			for pair := -warmUpPairs; pair < t.pairs; pair++ {
				took := map[string]float64{}
				for _, class := range testbed.InTurn([]string{bareClass, folderClass}, pair+warmUpPairs) {
					began := time.Now()
					if err = t.call(ctx, class, fmt.Sprint(language, pair), kind == "new"); err != nil {
						return err
					}
					took[class] = milliseconds(time.Since(began))
				}
				if pair >= 0 {
					times[bareClass], times[folderClass] = append(times[bareClass], took[bareClass]), append(times[folderClass], took[folderClass])
					differences = append(differences, took[folderClass]-took[bareClass])
				}
			}
			stopWorker(worker)
			at := func(values []float64, q float64) string { return testbed.Number(testbed.Quantile(values, q), 1) }
			table.Row(language, kind, at(times[bareClass], 0.5), at(times[folderClass], 0.5), at(differences, 0.5), at(differences, 0.9), at(differences, 0.99))
		}
	}
	return nil
}

// measureStarts starts each worker with a disk that has one folder, and with a disk that has many.
func (t *folderTrial) measureStarts(ctx context.Context) error {
	sizes := []int{1, t.folders}
	for _, size := range sizes {
		if err := t.fillDisk(ctx, size); err != nil {
			return err
		}
	}
	table := testbed.NewTable(os.Stdout, "Worker", "Folders", "First answer (s)", "End of the sweep (s)",
		"Processor time of the sweeping process (s)", "Its peak memory (MiB)", "Processor time of the nodes (s)")
	for _, language := range t.languages {
		for _, size := range sizes {
			if err := t.measureStart(ctx, table, language, size); err != nil {
				return err
			}
		}
	}
	return nil
}

// fillDisk creates folders with real calls, because a sweep would set aside any folder that the cluster doesn't know.
func (t *folderTrial) fillDisk(ctx context.Context, size int) error {
	worker, err := t.StartWorker(ctx, t.diskEnv(fmt.Sprint(size)), t.commands["go"]...)
	if err != nil {
		return err
	}
	defer stopWorker(worker)
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(creatingCalls)
	began := time.Now()
	for i := 0; i < size && ctx.Err() == nil; i++ {
		calls.Go(func() error { return t.call(ctx, folderClass, fmt.Sprint(size, "-", i), true, limpet.WithRunRelease()) })
		if (i+1)%10_000 == 0 {
			fmt.Fprintf(os.Stderr, "%d of %d folders created in %.0f s\n", i+1, size, time.Since(began).Seconds())
		}
	}
	return calls.Wait()
}

// measureStart finds the end of the sweep with an empty directory that has the last possible name of a key. The sweep goes
// through the names in order, and removes such a directory.
func (t *folderTrial) measureStart(ctx context.Context, table testbed.Table, language string, size int) error {
	disk := fmt.Sprint(size)
	trashes, _ := filepath.Glob(filepath.Join(t.diskPath(disk), "*", "trash"))
	if len(trashes) != 1 {
		return fmt.Errorf("the disk has the directories %q for trash, but must have one", trashes)
	}
	last := filepath.Join(filepath.Dir(trashes[0]), strings.Repeat("f", 40))
	if err := os.Mkdir(last, 0o700); err != nil {
		return err
	}
	began, nodesBefore := time.Now(), processorSeconds(t.PID(0), t.PID(1), t.PID(2))
	// Unlike StartWorker, this doesn't poll the cluster, which would delay the start.
	worker, err := t.Site().Start(language, append(t.LibraryEnv(), t.diskEnv(disk)...), t.commands[language]...)
	if err != nil {
		return err
	}
	defer stopWorker(&testbed.Worker{Process: worker})
	var answered time.Duration
	var answer errgroup.Group
	answer.Go(func() error {
		defer func() { answered = time.Since(began) }()
		return t.call(ctx, folderClass, disk+"-0", false)
	})
	err = testbed.Await(ctx, "the end of the sweep", func() bool {
		_, err := os.Stat(last)
		return errors.Is(err, fs.ErrNotExist) || !worker.Running()
	})
	swept, nodes := time.Since(began), processorSeconds(t.PID(0), t.PID(1), t.PID(2))-nodesBefore
	if err = errors.Join(err, answer.Wait()); err != nil {
		return err
	}
	sweeper := worker.PID()
	if hasCompanion(language) {
		pids := slices.DeleteFunc(childrenOf(sweeper), func(pid int) bool {
			command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			return !strings.HasSuffix(string(command), "\x00companion\x00")
		})
		if len(pids) == 0 {
			return fmt.Errorf("found no companion of the worker in %s", language)
		}
		sweeper = pids[0]
	}
	table.Row(language, testbed.Number(float64(size), 0), testbed.Number(answered.Seconds(), 2), testbed.Number(swept.Seconds(), 2),
		testbed.Number(processorSeconds(sweeper), 2), testbed.Number(testbed.ProcessFigure(sweeper, "status", "VmHWM")/1024, 0), testbed.Number(nodes, 2))
	return nil
}

func (t *folderTrial) diskPath(name string) string { return filepath.Join(t.Site().Dir, "disk-"+name) }

func (t *folderTrial) diskEnv(name string) []string {
	return []string{"LIMPET_DISK=" + t.diskPath(name)}
}

// call calls add, and returns an error unless its result is wantsNew.
func (t *folderTrial) call(ctx context.Context, class, key string, wantsNew bool, options ...limpet.RunOption) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	isNew, err := limpet.NewCaller[any, bool](t.client, class, "add").Call(ctx, key, nil, options...)
	if err == nil && isNew != wantsNew {
		return fmt.Errorf("%s/%s has answered is_new=%v, but must answer %v", class, key, isNew, wantsNew)
	}
	return err
}

// processorSeconds returns the time that the threads of the processes have spent on a processor.
func processorSeconds(pids ...int) (seconds float64) {
	for _, pid := range pids {
		seconds += processorTime(pid).Seconds()
	}
	return seconds
}
