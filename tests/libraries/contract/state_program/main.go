//go:build unix

// State_program has the Go classes for state_table.py.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
)

type plan struct {
	Features []string `json:"features"`
}

type product struct {
	Price int `json:"price"`
}

type state struct {
	Access   map[string]string `json:"access"`
	Views    int               `json:"views"`
	Plan     plan              `json:"plan"`
	Products []*product        `json:"products"`
	Rates    map[string]int    `json:"rates"`
	Lines    []string          `json:"lines"`
}

func (s *state) SetDefaults() { s.Access = map[string]string{"everyone": "read"} }

type plain struct{ limpet.Stored[state] }

func (p *plain) state() *state { return &p.State }

// withHook may keep references into its state, and the fake doesn't decode its state again between calls.
type withHook struct{ plain }

func (*withHook) Load(limpet.Context) error { return nil }

type instance interface {
	limpet.Stateful
	state() *state
}

// methods contains the methods of a class by name.
type methods map[string]func(s *state, key string) any

// program has the objects that would be package variables in a user's program.
type program struct {
	pro       plan
	catalogue map[string]*product
	rates     map[string]map[string]int
	lists     map[string]*[]string

	client *limpet.Client
	fake   *limpettest.Cluster
}

func (p *program) update(class string) {
	switch class {
	case "account":
		p.pro.Features = append(p.pro.Features, fmt.Sprint("f", len(p.pro.Features)))
	case "exchange":
		p.rates[class][fmt.Sprint("c", len(p.rates[class]))] = 1
	case "cart":
		p.catalogue["lamp"] = cmp.Or(p.catalogue["lamp"], new(product))
		p.catalogue["lamp"].Price++
	default:
		p.rates[class]["usd"]++
	}
}

func (p *program) classes() []limpet.WorkerOption {
	return []limpet.WorkerOption{
		declare[plain](p, "document", methods{
			"view": func(s *state, _ string) any { s.Views++; return namesOf(s.Access) },
			"hide": func(s *state, _ string) any { delete(s.Access, "everyone"); return nil },
		}),
		declare[plain](p, "account", methods{
			"upgrade": func(s *state, _ string) any { s.Plan = p.pro; return s.Plan.Features },
		}),
		declare[withHook](p, "cart", methods{
			"add":  func(s *state, _ string) any { s.Products = append(s.Products, p.catalogue["lamp"]); return pricesOf(s) },
			"look": func(s *state, _ string) any { return pricesOf(s) },
		}),
		declare[plain](p, "exchange", methods{
			"take": func(s *state, _ string) any { s.Rates = p.rates["exchange"]; return len(s.Rates) },
		}),
		declare[plain](p, "quote", p.quoting("quote")),
		declare[plain](p, "offer", p.quoting("offer")),
		declare[withHook](p, "notes", methods{
			"clear": func(s *state, key string) any { s.Lines, p.lists[key] = []string{}, &s.Lines; return nil },
			"write": func(s *state, key string) any {
				s.Lines = append(s.Lines, "x")
				*p.lists[key] = slices.Insert(*p.lists[key], 0, "y")
				return s.Lines
			},
		}),
		declare[plain](p, "basket", resetting()),
		declare[plain](p, "commented", resetting()), // a compiled program has no comments
		declare[plain](p, "parent", methods{"reap": reap}),
	}
}

func (p *program) quoting(class string) methods {
	return methods{
		"take": func(s *state, _ string) any { s.Rates = p.rates[class]; return s.Rates["usd"] },
		"wait": func(s *state, _ string) any {
			s.Rates = p.rates[class]
			refreshed := make(chan struct{})
			go func() { p.update(class); close(refreshed) }()
			<-refreshed
			return s.Rates["usd"]
		},
	}
}

func resetting() methods {
	empty := []string{}
	return methods{
		"clear": func(s *state, _ string) any { s.Lines = empty; return nil },
		"add":   func(s *state, key string) any { s.Lines = append(s.Lines, key); return s.Lines },
	}
}

func reap(*state, string) any {
	if err := exec.CommandContext(context.Background(), "true").Run(); err != nil {
		return err.Error()
	}
	if _, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil); errors.Is(err, syscall.ECHILD) {
		return "no child"
	}
	return "a wait would hang"
}

func namesOf[V any](members map[string]V) []string {
	return append([]string{}, slices.Sorted(maps.Keys(members))...)
}

func pricesOf(s *state) []int {
	prices := []int{}
	for _, one := range s.Products {
		prices = append(prices, one.Price)
	}
	return prices
}

func nameOf(class string) string { return class + os.Getenv("CLASS_SUFFIX") }

func declare[S any, T interface {
	*S
	instance
}](p *program, name string, all methods) limpet.WorkerOption {
	class := limpet.NewClass(p.client, nameOf(name), func() T { return new(S) }, limpet.ClassOptions{})
	for method, run := range all {
		limpet.NewMethod(class, method, func(self T, _ limpet.Context, key string) (any, error) { return run(self.state(), key), nil })
	}
	return limpet.WithClasses(class)
}

func (p *program) answer(ctx context.Context, request []any) (result any, err error) {
	text := func(i int) string { return fmt.Sprint(request[i]) }
	switch text(0) {
	case "update":
		p.update(text(1))
	case "leave":
		err = p.fake.Release(nameOf(text(1)), text(2))
	case "import":
		p.fake.SetState(nameOf(text(1)), text(2), request[3])
	default:
		result, err = limpet.NewCaller[string, any](p.client, nameOf(text(1)), text(3)).Call(ctx, text(2), text(2))
		if failure, ok := errors.AsType[*limpet.RunError](err); ok && failure.Code != "" {
			return failure.Code, nil
		}
	}
	return result, err
}

// test has the methods of a test that package limpettest calls.
type test struct{ testing.TB }

func (test) Helper()                           {}
func (test) Cleanup(func())                    {}
func (test) Output() io.Writer                 { return os.Stderr }
func (test) Context() context.Context          { return context.Background() }
func (test) Fatal(args ...any)                 { log.Panic(args...) }
func (test) Fatalf(format string, args ...any) { log.Panicf(format, args...) }

func (p *program) startWorker(ctx context.Context, mode string) (err error) {
	if mode == "fake" {
		p.fake = limpettest.New(test{})
		p.client = p.fake.Client()
		p.fake.StartWorker(p.classes()...)
		return nil
	}
	if p.client, err = limpet.New(limpet.WithLogger(slog.Default())); err != nil {
		return err
	}
	worker, err := limpet.NewWorker(p.client, "state", p.classes()...)
	if err != nil {
		return err
	}
	go func() { log.Fatal(worker.Run(ctx)) }()
	for worker.ID() == "" { // the worker gets its ID after it has registered its methods
		time.Sleep(10 * time.Millisecond)
	}
	return nil
}

func run(ctx context.Context) error {
	p := &program{
		pro: plan{Features: []string{"f0"}}, catalogue: map[string]*product{},
		rates: map[string]map[string]int{"quote": {"usd": 1}, "offer": {"usd": 1}, "exchange": {"c0": 1}},
		lists: map[string]*[]string{},
	}
	if err := p.startWorker(ctx, os.Args[1]); err != nil {
		return err
	}
	for in := json.NewDecoder(os.Stdin); in.More(); {
		var request []any
		if err := in.Decode(&request); err != nil {
			return err
		}
		result, err := p.answer(ctx, request)
		if err != nil {
			return err
		}
		text, _ := json.Marshal(result) // the result was decoded from JSON
		fmt.Fprintf(os.Stdout, "answer %s\n", text)
	}
	return nil
}

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}
