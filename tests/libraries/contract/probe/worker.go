// Command probe is the probe of the Go SDK. tests/libraries/contract/driver.py describes its modes and steps.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

const pollInterval = 10 * time.Millisecond

type step struct {
	Do    string   `json:"do"`
	Text  string   `json:"text"`
	Call  *request `json:"call,omitempty"`
	Tags  any      `json:"tags,omitempty"`
	Steps []step   `json:"steps,omitempty"`
	// Body has the steps that the loop over a yielding step executes after an item.
	Body map[string][]step `json:"body,omitempty"`
	// Retry and Independent are options of [limpet.Step].
	Retry       bool `json:"retry,omitempty"`
	Independent bool `json:"independent,omitempty"`
}

type result struct {
	Lines  []string `json:"lines"`
	Fence  int64    `json:"fence,string"`
	Inner  []string `json:"inner"`
	Ratio  float64  `json:"ratio,omitempty"`
	Large  string   `json:"large,omitempty"`
	Values []string `json:"values,omitempty"`
	// Version is nil unless the class is live.
	Version *int `json:"version,omitempty"`
}

type blob struct {
	Data []byte `json:"data"`
}

type stored struct {
	Lines    []string `json:"lines"`
	LastCall string   `json:"last_call"`
}

type probe struct {
	limpet.Instance

	client   *limpet.Client
	isFenced bool
	version  *int
	usePorts func(context.Context, step) error // nil unless the class has ports
	amount   func() float64                    // nil unless the class has a resource

	mu    sync.Mutex // shared methods use the lines too
	lines []string
}

func (p *probe) add(line string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lines = append(p.lines, line)
}

func (p *probe) copyLines() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.lines)
}

func fileOf(key, name string) string {
	return filepath.Join(os.Getenv("STORE"), strings.ReplaceAll(key, "/", "_")+"."+name)
}

func mark(key, name string) error { return os.WriteFile(fileOf(key, name), nil, 0o600) }

func (p *probe) has(name string) bool {
	_, err := os.Stat(fileOf(p.Key, name))
	return err == nil
}

func (p *probe) wait(ctx context.Context, name string) error {
	for !p.has(name) && ctx.Err() == nil {
		time.Sleep(pollInterval)
	}
	return ctx.Err()
}

func (p *probe) hold(hook string) {
	for p.has("hold-" + hook) {
		time.Sleep(pollInterval)
	}
}

// record appends a line to the key's events, and fails if the line names a hook that must fail.
func (p *probe) record(hook string) error {
	events, err := os.OpenFile(fileOf(p.Key, "events"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = events.WriteString(hook + "\n")
	if err := errors.Join(err, events.Close()); err != nil || !p.has("fail-"+hook) {
		return err
	}
	words, err := os.ReadFile(fileOf(p.Key, "fail-"+hook))
	how, later, _ := strings.Cut(string(words), " ")
	if later != "" {
		err = p.replace("fail-"+hook, []byte(later))
	} else if how != "" {
		err = os.Remove(fileOf(p.Key, "fail-"+hook))
	}
	failure := errors.Join(errors.New("the store is down"), err)
	switch how {
	case "crash":
		panic(failure)
	case "final":
		return limpet.NonRetryable(failure)
	case "app":
		return &limpet.AppError{Code: "store", Message: failure.Error()}
	}
	return failure
}

// runStepsOfHook passes the steps in the file of a hook to run, if that file exists.
func runStepsOfHook[Out any](ctx limpet.Context, key, hook string, run func(limpet.Context, []step) (Out, error)) error {
	text, err := os.ReadFile(fileOf(key, hook+"-steps"))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	var steps []step
	if err := errors.Join(err, json.Unmarshal(text, &steps), os.Remove(fileOf(key, hook+"-steps"))); err != nil {
		return err
	}
	_, err = run(ctx, steps)
	return err
}

func (p *probe) logHook(ctx limpet.Context, hook string) {
	if p.has("log") {
		ctx.Log("in %s", hook)
	}
}

func (p *probe) replace(name string, content []byte) error {
	return errors.Join(os.WriteFile(fileOf(p.Key, "new"), content, 0o600), os.Rename(fileOf(p.Key, "new"), fileOf(p.Key, name))) //nolint:gosec // the test chooses the keys
}

func (p *probe) Load(ctx limpet.Context) error {
	p.logHook(ctx, "load")
	if err := p.record("load"); err != nil {
		return err
	}
	p.hold("load")
	if p.isFenced && p.passesFence() {
		if err := p.replace("fence", strconv.AppendInt(nil, p.Fence, 10)); err != nil {
			return err
		}
	}
	state := stored{Lines: []string{}}
	text, err := os.ReadFile(fileOf(p.Key, "json"))
	if err == nil {
		err = json.Unmarshal(text, &state)
	} else if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	p.lines, p.LastCall = state.Lines, state.LastCall
	return errors.Join(err, runStepsOfHook(ctx, p.Key, "load", p.run))
}

func (p *probe) Save(ctx limpet.Context) error {
	p.logHook(ctx, "save")
	if err := p.record("save"); err != nil {
		return err
	}
	if err := runStepsOfHook(ctx, p.Key, "save", p.run); err != nil {
		return err
	}
	text, err := json.Marshal(stored{p.copyLines(), p.LastCall})
	if err != nil {
		return err
	}
	if os.Remove(fileOf(p.Key, "late-save")) == nil {
		go func() {
			log.Println("a late write:", p.wait(context.WithoutCancel(ctx), "deliver"), p.write(text), mark(p.Key, "delivered"))
		}()
		return errors.New("the store has not answered")
	}
	defer p.hold("save")
	return p.write(text)
}

func (p *probe) passesFence() bool {
	text, _ := os.ReadFile(fileOf(p.Key, "fence"))
	fence, _ := strconv.ParseInt(string(text), 10, 64) // 0 without the file
	return fence <= p.Fence
}

func (p *probe) write(text []byte) error {
	if !p.passesFence() {
		return limpet.NonRetryable(errors.New("the store has a higher fence"))
	}
	return p.replace("json", text)
}

func (p *probe) Close() error { return p.record("close") }

func (p *probe) run(ctx limpet.Context, steps []step) (result, error) {
	out := result{Fence: p.Fence, Inner: []string{}, Version: p.version}
	runner := stepRunner[result]{probe: p, do: p.do, values: func(r *result) *[]string { return &r.Values }}
	if err := runner.executeAll(ctx, steps, &out); err != nil {
		return out, err
	}
	out.Lines = p.copyLines()
	return out, nil
}

func (p *probe) do(ctx limpet.Context, s step, out *result) error {
	number, _ := strconv.Atoi(s.Text) // 0 for steps without a number
	switch s.Do {
	case "add":
		p.add(s.Text)
	case "value":
		return limpet.StreamValue(ctx, json.RawMessage(s.Text))
	case "user":
		return p.record("user=" + limpet.User(ctx))
	case "stream", "count", "flood", "split":
		for _, chunk := range chunksOf(s, number) {
			if err := ctx.Stream(chunk); err != nil {
				return err
			}
		}
	case "mark":
		return mark(p.Key, s.Text)
	case "wait":
		return p.wait(ctx, s.Text)
	case "stall":
		defer p.add("stalled")
		return p.wait(context.WithoutCancel(ctx), s.Text)
	case "log":
		for i := range number {
			ctx.Log("line %d", i)
		}
	case "block":
		time.Sleep(time.Duration(number) * time.Second)
	case "fail":
		return errors.New(s.Text)
	case "fail-final":
		return limpet.NonRetryable(errors.New(s.Text))
	case "crash":
		panic(s.Text)
	case "outlast":
		<-ctx.Done()
	case "run-id":
		return ctx.Stream([]byte(ctx.RunID()))
	case "fail-once":
		if !p.has("failed") {
			return errors.Join(errors.New("first attempt"), mark(p.Key, "failed"))
		}
	case "refuse":
		return fmt.Errorf("wrapped: %w", &limpet.AppError{Code: "sold_out", Message: s.Text})
	case "exit":
		panic("exit")
	case "nan":
		out.Ratio = math.NaN()
	case "large":
		out.Large = strings.Repeat("x", 5_000_000)
	case "serve", "output", "connect", "listen":
		return p.usePorts(ctx, s)
	case "amount":
		out.Values = append(out.Values, fmt.Sprint(p.amount()))
	case "later":
		go p.later(ctx, s)
	default:
		return p.call(ctx, s, out)
	}
	return nil
}

func chunksOf(s step, number int) (chunks [][]byte) {
	switch s.Do {
	case "count":
		for i := range number {
			chunks = append(chunks, []byte(strconv.Itoa(i)))
		}
		return chunks
	case "flood":
		return slices.Repeat([][]byte{[]byte(strings.Repeat("x", 1<<20))}, number)
	case "split":
		return slices.Collect(slices.Chunk([]byte(s.Text), 1))
	}
	return [][]byte{[]byte(s.Text)}
}

func (p *probe) call(ctx context.Context, s step, out *result) error {
	method := newCaller[json.RawMessage, result](p.client, *s.Call)
	if s.Do == "call" {
		inner, err := method.Call(ctx, s.Call.Key, s.Call.Argument)
		out.Inner = inner.Lines
		return err
	}
	started, err := method.Start(ctx, s.Call.Key, s.Call.Argument)
	if err == nil && s.Do == "start-wait" {
		_, err = started.Result(ctx)
	}
	return err
}

func (p *probe) later(ended limpet.Context, s step) {
	ctx := context.WithoutCancel(ended)
	err := p.wait(ctx, s.Text)
	log.Println("a late chunk:", ended.Stream([]byte("late")))
	if err := errors.Join(err, p.call(ctx, step{Do: "call", Call: s.Call}, &result{}), mark(p.Key, "later-done")); err != nil {
		log.Println(err)
	}
}

// liveOptions adds the options for state that can't be saved. version is nil unless the class is live.
func liveOptions(name string, options limpet.ClassOptions) (_ limpet.ClassOptions, version *int) {
	options.Version, _ = strconv.Atoi(os.Getenv("CLASS_VERSION")) // 0 without the variable
	if strings.Contains(name, "live") {
		options.MaxKeys, version = 3, new(options.Version)
	}
	if strings.Contains(name, "noevict") {
		options.NeverEvict, options.MaxKeys = true, 1
	}
	if strings.Contains(name, "keeps") {
		options.OnStop, options.Idle = limpet.KeepUntilIdle, 3*time.Second
	}
	return options, version
}

func addLiveMethods[T limpet.Stateful, Out any](class *limpet.Class[T], run, peek func(T, limpet.Context, []step) (Out, error)) {
	if !strings.Contains(class.Name(), "live") {
		return
	}
	if os.Getenv("WITHOUT_OPTIONS") != "" {
		limpet.NewMethod(class, "peek", run)
		limpet.NewMethod(class, "once", run)
		return
	}
	limpet.NewMethod(class, "peek", peek, limpet.WithShared())
	if os.Getenv("WITHOUT_ONCE") == "" {
		limpet.NewMethod(class, "once", run, limpet.WithAtMostOnce())
	}
}

func declare(c *limpet.Client, name string) limpet.AnyClass {
	if strings.Contains(name, "ports") {
		return declarePorts(c, name)
	}
	if strings.Contains(name, "sized") {
		return declareSized(c, name)
	}
	if strings.HasPrefix(name, "stored") && os.Getenv("NOT_STORED") == "" {
		return declareStored(c, name)
	}
	options, version := liveOptions(name, limpet.ClassOptions{MaxKeys: 3, Saves: limpet.OnLeave, Fenced: strings.HasPrefix(name, "fenced")})
	class := limpet.NewClass(c, qualify(name), func() *probe { return &probe{client: c, isFenced: options.Fenced, version: version} }, options)
	addLiveMethods(class, (*probe).run, (*probe).run)
	limpet.NewMethod(class, "run", (*probe).run)
	limpet.NewMethod(class, "saved", (*probe).run, limpet.WithSave())
	limpet.NewMethod(class, "retried", (*probe).run, limpet.WithRetries(1))
	limpet.NewMethod(class, "short", (*probe).run, limpet.WithExecutionTimeout(time.Second))
	limpet.NewMethod(class, "echo", func(_ *probe, _ limpet.Context, value any) (any, error) { return value, nil })
	limpet.NewMethod(class, "number", func(_ *probe, _ limpet.Context, value int) (int, error) { return value, nil })
	limpet.NewMethod(class, "reverse", func(_ *probe, _ limpet.Context, b blob) (blob, error) {
		slices.Reverse(b.Data)
		return b, nil
	})
	return class
}

func serveClasses(c *limpet.Client, names, drainSeconds string) error {
	timeout, err := time.ParseDuration(drainSeconds + "s")
	if err != nil {
		return err
	}
	options := []limpet.WorkerOption{limpet.WithDrainTimeout(timeout)}
	for name := range strings.SplitSeq(names, ",") {
		options = append(options, limpet.WithClasses(declare(c, name)))
	}
	if strings.Contains(names, "live") {
		options = append(options, limpet.WithSlots(2))
	}
	if total, err := strconv.ParseFloat(os.Getenv("GPU"), 64); err == nil {
		options = append(options, limpet.WithSlots(1), limpet.WithResources(map[string]float64{"gpu": total}))
	}
	worker, err := limpet.NewWorker(c, "probe", options...)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	context.AfterFunc(ctx, func() { // the other libraries handle a second signal themselves
		time.Sleep(time.Second)
		second := make(chan os.Signal, 1)
		signal.Notify(second, os.Interrupt)
		log.Fatal(<-second)
	})
	return worker.Run(ctx)
}

func serve(mode string) error {
	if mode == "fake" {
		return serveRequests(new(fake).answer)
	}
	c, err := limpet.New()
	if err != nil {
		return err
	}
	if mode == "worker" {
		return serveClasses(c, os.Args[2], os.Args[3])
	}
	return serveRequests((&caller{client: c}).answer)
}

func main() {
	if err := serve(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}
