package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/badinput"
)

// The scenarios in this file also start programs with the published SDKs for TypeScript and Python. Run these scenarios
// in the root directory of the repository, after `scripts/sdk-test.sh --set-up`.
const (
	typeScriptDir = "tests/hatchet/typescript"
	pythonDir     = "tests/hatchet/python"
	sdk2Python    = ".cache/venv/bin/python"
	sdk1Python    = ".cache/venv-1/bin/python"
)

// startSDKWorkers starts a worker with each SDK, in both versions for Python, and returns the workers by name.
func (l *Lab) startSDKWorkers(ctx context.Context) (map[string]*limpetv1.WorkerInfo, error) {
	var paths []string
	for _, p := range []string{filepath.Join(typeScriptDir, "node_modules"), typeScriptDir, pythonDir, sdk2Python, sdk1Python} {
		abs, err := filepath.Abs(p)
		if err != nil {
			return nil, fmt.Errorf("find %s: %w", p, err)
		}
		if _, err := os.Stat(abs); err != nil {
			return nil, fmt.Errorf("%s is missing: run `scripts/sdk-test.sh --set-up` in the repository, and start this scenario there", p)
		}
		paths = append(paths, abs)
	}
	const slots = 10
	workers := map[string]*limpetv1.WorkerInfo{}
	for _, w := range []*workerProcess{
		{WorkerConfig: WorkerConfig{Name: "go", Count: 1, Slots: slots, Gossip: true}},
		{WorkerConfig: WorkerConfig{Name: "typescript"}, agent: true, program: []string{
			"node", "--import", filepath.Join(paths[0], "tsx/dist/esm/index.mjs"), filepath.Join(paths[1], "src/mixed.ts"), "typescript",
		}},
		{WorkerConfig: WorkerConfig{Name: "python"}, program: []string{paths[3], filepath.Join(paths[2], "mixed.py"), "python", l.pythonReportDir()}},
		{WorkerConfig: WorkerConfig{Name: "python-1"}, program: []string{paths[4], filepath.Join(paths[2], "mixed.py"), "python-1", l.pythonReportDir()}},
	} {
		w.token = l.token
		if err := errors.Join(l.addWorkerProcess(w), l.startWorkerProcess(w)); err != nil {
			return nil, err
		}
	}
	for _, w := range l.workerProcesses {
		info, err := l.awaitLive(ctx, w)
		if err != nil {
			return nil, err
		}
		workers[w.Name] = info
	}
	return workers, nil
}

// runOnMixedSDKs runs a HARD workflow on workers with the SDKs for Go, TypeScript and Python, and kills the leader in
// between.
func runOnMixedSDKs(ctx context.Context, l *Lab, c *client) (string, error) {
	workers, err := l.startSDKWorkers(ctx)
	if err != nil {
		return "", err
	}
	const runs, step, atOnce = 300, 50, 24
	var mu sync.Mutex
	var errs []error
	var failed []*limpet.RunError
	share := map[string]int{} // number of runs by the id of their worker
	var wg sync.WaitGroup
	gate := make(chan struct{}, atOnce)
	for i := range runs {
		if i == runs/3 {
			leader, err := l.leader(ctx)
			if err != nil {
				return "", err
			}
			leader.signal(syscall.SIGKILL)
		}
		gate <- struct{}{}
		wg.Go(func() {
			id, err := runMixed(ctx, c, step)
			<-gate
			mu.Lock()
			defer mu.Unlock()
			var run *limpet.RunError
			switch {
			case errors.As(err, &run):
				failed = append(failed, run)
			case err != nil:
				errs = append(errs, err)
			default:
				share[id]++
			}
		})
	}
	wg.Wait()
	reports, err := readPythonReports(l.pythonReportDir())
	errs = append(errs, err)
	dropped, err := countDroppedCompletions(failed, reports)
	errs = append(errs, err)
	var parts []string
	for name, w := range workers {
		parts = append(parts, fmt.Sprintf("%s %d", name, share[w.GetId()]))
		if share[w.GetId()] == 0 {
			errs = append(errs, fmt.Errorf("worker %s got no run", name))
		}
	}
	slices.Sort(parts)
	if dropped > 0 {
		parts = append(parts, fmt.Sprintf("and %d ended by their timeout, because the Python SDK dropped their completion", dropped))
	}
	return fmt.Sprintf("%d HARD runs of two tasks, and the leader was killed in between; each run stayed on one worker: %s", runs, strings.Join(parts, ", ")), errors.Join(errs...)
}

// runMixed runs [flowMixed] once, and returns the id of the worker that executed both tasks.
func runMixed(ctx context.Context, c *client, ms int64) (worker string, err error) {
	run, err := c.startRun(ctx, flowMixed, input{Ms: ms, AgainMs: ms})
	if err != nil {
		return "", err
	}
	out, err := c.awaitResults(ctx, run)
	if err != nil {
		return "", err
	}
	first, second := out["first"].Worker, out["second"].Worker
	if first != second || first == "" {
		return "", fmt.Errorf("HARD run %s was at worker %q and at worker %q", run.ID(), first, second)
	}
	return first, nil
}

// pythonReport describes what happened to a report that a Python worker sent: a node acknowledged it, or the SDK
// dropped it. See tests/hatchet/python/reports.py.
type pythonReport struct {
	Event   string `json:"event"`
	Run     string `json:"run"`
	TaskRun string `json:"task_run"`
}

// countDroppedCompletions returns how many runs failed because the Python SDK dropped the report of a completed task
// before a node acknowledged it. These runs end by their execution timeout, and no server can prevent this. For all
// other failed runs, it returns their errors.
func countDroppedCompletions(failed []*limpet.RunError, reports []pythonReport) (dropped int, err error) {
	acknowledged, lost := map[string]bool{}, map[string]bool{}
	for _, r := range reports {
		acknowledged[r.TaskRun] = acknowledged[r.TaskRun] || r.Event == "acknowledged"
	}
	for _, r := range reports {
		isLost := r.Event == "dropped" && !acknowledged[r.TaskRun]
		lost[r.Run] = lost[r.Run] || isLost
	}
	var errs []error
	for _, f := range failed {
		if lost[f.RunID] && strings.HasPrefix(f.Message, "TIMED_OUT") {
			dropped++
		} else {
			errs = append(errs, f)
		}
	}
	return dropped, errors.Join(errs...)
}

func (l *Lab) pythonReportDir() string { return filepath.Join(l.dir, "python-reports") }

func readPythonReports(dir string) ([]pythonReport, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.jsonl"))
	if err != nil {
		return nil, fmt.Errorf("reports of the Python worker: %w", err)
	}
	var out []pythonReport
	for _, file := range files {
		raw, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("reports of the Python worker: %w", err)
		}
		for text := range bytes.Lines(raw) {
			var r pythonReport
			if json.Unmarshal(text, &r) == nil { // the last line may be incomplete
				out = append(out, r)
			}
		}
	}
	return out, nil
}

// sendBadInputToCluster sends invalid and unusual texts with the SDKs and the command line, while a worker of each SDK
// is connected. No worker may lose its stream, and `limpet run list` must still print valid JSON.
func sendBadInputToCluster(ctx context.Context, l *Lab, c *client) (string, error) {
	before, err := l.startSDKWorkers(ctx)
	if err != nil {
		return "", err
	}
	sent, err := l.sendBadInput(ctx)
	if err != nil {
		return sent, err
	}
	var errs []error
	for _, w := range l.workerProcesses {
		now, err := l.awaitLive(ctx, w)
		if was := before[w.Name]; err != nil || now.GetId() != was.GetId() || now.GetSession() != was.GetSession() || now.GetEpoch() != was.GetEpoch() {
			errs = append(errs, fmt.Errorf("worker %s had session %s and has session %s", w.Name, was.GetSession(), now.GetSession()), err)
		}
	}
	const valid = 30
	completed := 0
	for range valid {
		if _, err := runMixed(ctx, c, 1); err != nil {
			errs = append(errs, fmt.Errorf("a valid run afterwards: %w", err))
		} else {
			completed++
		}
	}
	return fmt.Sprintf("%s; the %d workers kept their streams, and %d of %d valid runs completed afterwards", sent, len(before), completed, valid), errors.Join(errs...)
}

// sendBadInput sends all texts of [badinput.Texts] with the SDKs for Python and TypeScript, and with the command line.
func (l *Lab) sendBadInput(ctx context.Context) (string, error) {
	var texts []string
	for _, t := range badinput.Texts() {
		texts = append(texts, t.Value)
	}
	raw, err := json.Marshal(texts)
	if err != nil {
		return "", fmt.Errorf("write the texts: %w", err)
	}
	file := filepath.Join(l.dir, "texts.json")
	if err := os.WriteFile(file, raw, 0o600); err != nil {
		return "", fmt.Errorf("write the texts: %w", err)
	}
	var sent []string
	for _, sender := range [][]string{
		{"Python SDK 2", sdk2Python, pythonDir + "/strangers.py", file},
		{"Python SDK 1", sdk1Python, pythonDir + "/strangers.py", file},
		{"TypeScript SDK", "node", "--import", "./" + typeScriptDir + "/node_modules/tsx/dist/esm/index.mjs", typeScriptDir + "/src/strangers.ts", file},
	} {
		cmd := exec.CommandContext(ctx, sender[1], sender[2:]...)
		cmd.Env = append(os.Environ(), "HATCHET_CLIENT_TOKEN="+l.token, "HATCHET_CLIENT_TLS_STRATEGY=none", "HATCHET_CLIENT_HOST_PORT="+l.nodes[1].grpc)
		var stderr strings.Builder
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		var counts struct{ Taken, Refused, Wrong int }
		if err == nil {
			lines := strings.Split(strings.TrimSpace(string(out)), "\n")
			err = json.Unmarshal([]byte(lines[len(lines)-1]), &counts)
		}
		if err != nil || counts.Wrong > 0 || counts.Taken == 0 {
			return "", errors.Join(fmt.Errorf("%s: %+v: %s", sender[0], counts, stderr.String()), err)
		}
		sent = append(sent, fmt.Sprintf("%s: %d accepted, %d refused", sender[0], counts.Taken, counts.Refused))
	}
	text, err := l.runBadCommands(ctx, texts)
	return strings.Join(append(sent, text), "; "), err
}

// runBadCommands uses the texts as arguments of commands. It returns an error if a command ends with exit code 1,
// because this code means that the command or the cluster failed. Higher exit codes mean that the input was refused.
func (l *Lab) runBadCommands(ctx context.Context, texts []string) (string, error) {
	const longest = 100_000 // the system refuses longer arguments
	accepted, refused := 0, 0
	for _, text := range texts {
		if strings.ContainsRune(text, 0) || len(text) > longest {
			continue
		}
		for _, args := range [][]string{
			{"run", "trigger", flowMixed, "--input", text},
			{"run", "trigger", flowMixed, "--metadata", text},
			{"run", "trigger", "--", text},
			{"run", "get", "--", text},
			{"run", "list", "--workflow", text},
			{"worker", "drain", "--", text},
		} {
			one, done := context.WithTimeout(ctx, time.Minute)
			cmd := exec.CommandContext(one, l.cfg.Bin, args...)
			cmd.Env = append(os.Environ(), "LIMPET_TOKEN="+l.token, "LIMPET_ADDR="+l.nodes[2].grpc)
			out, err := cmd.CombinedOutput()
			done()
			var exit *exec.ExitError
			switch {
			case err == nil:
				accepted++
			case errors.As(err, &exit) && exit.ExitCode() > failureExitCode:
				refused++
			default:
				return "", fmt.Errorf("limpet %.100q: %w: %.300s", args, err, out)
			}
		}
	}
	cmd := exec.CommandContext(ctx, l.cfg.Bin, "run", "list", "-o", "json")
	cmd.Env = append(os.Environ(), "LIMPET_TOKEN="+l.token, "LIMPET_ADDR="+l.nodes[0].grpc)
	out, err := cmd.Output()
	if err != nil || !json.Valid(out) {
		return "", errors.Join(fmt.Errorf("the list of runs is not valid JSON: %.300s", out), err)
	}
	return fmt.Sprintf("command line: %d accepted, %d refused", accepted, refused), nil
}
