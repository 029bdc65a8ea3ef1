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

type cart struct {
	Items []string `json:"items"`
}

type note struct {
	Text string `json:"text"`
}

type state struct {
	Access map[string]string `json:"access"`
	Views  int               `json:"views"`
	Cart   *cart             `json:"cart"`
	Plan   *plan             `json:"plan"`
	Rates  map[string]int    `json:"rates"`
	Notes  []*note           `json:"notes"`
	Latest *note             `json:"latest"`
}

func (s *state) SetDefaults() { s.Access = map[string]string{"everyone": "read"} }

// plain can keep no reference into its state, so it gets copies of the objects that its methods assign.
type plain struct{ limpet.Stored[state] }

func (p *plain) state() *state { return &p.State }

// withNote keeps the objects that its methods assign.
type withNote struct {
	plain

	note *note
}

// lastNote returns the note that the instance keeps. A new instance takes it from the state.
func (w *withNote) lastNote() *note {
	if w.note == nil {
		w.note = w.State.Notes[len(w.State.Notes)-1]
	}
	return w.note
}

type instance interface {
	limpet.Stateful
	state() *state
}

// methods contains the methods of a class by name. A method fails by returning an error.
type methods[T instance] map[string]func(self T, key string) any

// program has the objects that would be package variables in a user's program.
type program struct {
	copied *plan
	rates  map[string]int

	client *limpet.Client
	fake   *limpettest.Cluster
}

func (p *program) update(class string) {
	if class == "copier" {
		p.copied.Features = append(p.copied.Features, "f1")
	} else {
		p.rates["usd"]++
	}
}

func (p *program) classes() []limpet.WorkerOption {
	pro, basic := &plan{[]string{"f0"}}, &plan{[]string{"f0"}}
	return []limpet.WorkerOption{
		declare(p, "document", methods[*plain]{
			"view": func(c *plain, _ string) any { c.State.Views++; return namesOf(c.State.Access) },
			"hide": func(c *plain, _ string) any { delete(c.State.Access, "everyone"); return nil },
		}),
		declare(p, "starter", shopping[*withNote]()),
		declare(p, "basket", shopping[*plain]()),
		declare(p, "account", upgrading(func() *plan { return pro })),
		declare(p, "shallow", upgrading(func() *plan { return new(*basic) })),
		declare(p, "copier", upgrading(func() *plan { return &plan{slices.Clone(p.copied.Features)} })),
		declare(p, "quote", methods[*withNote]{
			"take": func(c *withNote, _ string) any { c.State.Rates = p.rates; return c.State.Rates["usd"] },
			"view": func(c *withNote, _ string) any { return c.State.Rates["usd"] },
			"peek": func(*withNote, string) any { return p.rates["usd"] },
		}),
		declare(p, "notes", methods[*withNote]{
			"begin": func(c *withNote, _ string) any {
				c.note = new(note)
				c.State.Notes = append(c.State.Notes, c.note)
				return nil
			},
			"write": func(c *withNote, _ string) any { c.lastNote().Text += "x"; return nil },
			"fail":  func(c *withNote, _ string) any { c.lastNote().Text += "y"; return &limpet.AppError{Code: "declined"} },
			"view":  func(c *withNote, _ string) any { return textsOf(c.State.Notes) },
		}),
		declare(p, "linked", methods[*plain]{
			"link": func(c *plain, _ string) any {
				c.State.Latest = new(note)
				c.State.Notes = append(c.State.Notes, c.State.Latest)
				return nil
			},
			"view": func(c *plain, _ string) any { return textsOf(c.State.Notes) },
		}),
		declare(p, "parent", methods[*plain]{"reap": reap}),
	}
}

func shopping[T instance]() methods[T] {
	starter := &cart{Items: []string{}}
	add := func(self T, key string) any {
		s := self.state()
		s.Cart = cmp.Or(s.Cart, starter)
		s.Cart.Items = append(s.Cart.Items, key)
		return s.Cart.Items
	}
	return methods[T]{
		"add":  add,
		"fail": func(self T, key string) any { add(self, key); return &limpet.AppError{Code: "declined"} },
		"view": func(self T, _ string) any { return cmp.Or(self.state().Cart, &cart{Items: []string{}}).Items },
	}
}

func upgrading(planOf func() *plan) methods[*plain] {
	return methods[*plain]{
		"upgrade": func(c *plain, _ string) any { c.State.Plan = planOf(); return c.State.Plan.Features },
		"view":    func(c *plain, _ string) any { return cmp.Or(c.State.Plan, &plan{Features: []string{}}).Features },
	}
}

func reap(*plain, string) any {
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

func textsOf(notes []*note) []string {
	texts := []string{}
	for _, one := range notes {
		texts = append(texts, one.Text)
	}
	return texts
}

func nameOf(class string) string { return class + os.Getenv("CLASS_SUFFIX") }

func declare[S any, T interface {
	*S
	instance
}](p *program, name string, all methods[T]) limpet.WorkerOption {
	class := limpet.NewClass(p.client, nameOf(name), func() T { return new(S) }, limpet.ClassOptions{})
	for method, run := range all {
		limpet.NewMethod(class, method, func(self T, _ limpet.Context, key string) (any, error) {
			result := run(self, key)
			if err, hasFailed := result.(error); hasFailed {
				return nil, err
			}
			return result, nil
		})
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
	p := &program{copied: &plan{[]string{"f0"}}, rates: map[string]int{"usd": 1}}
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
