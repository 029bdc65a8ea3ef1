// Value_program tries ordinary values and habits of Go programs, for test_value_tables.py. It serves a class, and writes the
// outcome and the expected outcome of each row to the file in its argument.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"strings"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

const anError = "an error"

type outcome struct {
	Got   string `json:"got"`
	Want  string `json:"want"`
	Error string `json:"error"`
}

// shell has a reader, which Load starts, and which streams with the context of Load.
type shell struct {
	limpet.Instance

	output chan string
	sent   chan error
}

var _ limpet.Loader = (*shell)(nil)

func (s *shell) Load(ctx limpet.Context) error {
	s.output, s.sent = make(chan string), make(chan error)
	go func() {
		for text := range s.output {
			s.sent <- ctx.Stream([]byte(text))
		}
	}()
	return nil
}

type row struct {
	name, want string
	run        func(context.Context) (string, error)
}

type table struct {
	client *limpet.Client
	class  *limpet.Class[*shell]
	name   string
	rows   []row
}

func (t *table) nextMethod() string { return fmt.Sprint("method", len(t.rows)) }

// addValue adds two rows, in which a value arrives in the type T: as an argument, and as a result.
func addValue[T any](t *table, name string, value any, want string) {
	take := t.nextMethod()
	limpet.NewMethod(t.class, take, func(_ *shell, _ limpet.Context, in T) (string, error) { return fmt.Sprintf("%#v", in), nil })
	t.rows = append(t.rows, row{name + ": argument", want, func(ctx context.Context) (string, error) {
		return limpet.NewCaller[any, string](t.client, t.name, take).Call(ctx, take, value)
	}})
	give := t.nextMethod()
	limpet.NewMethod(t.class, give, func(*shell, limpet.Context, struct{}) (any, error) { return value, nil })
	t.rows = append(t.rows, row{name + ": result", want, func(ctx context.Context) (string, error) {
		out, err := limpet.NewCaller[struct{}, T](t.client, t.name, give).Call(ctx, give, struct{}{})
		return fmt.Sprintf("%#v", out), err
	}})
}

// addStream adds a row whose outcome is the text of a call.
func (t *table) addStream(name, want string, stream func(*shell, limpet.Context) error) {
	method := limpet.NewMethod(t.class, t.nextMethod(), func(s *shell, ctx limpet.Context, _ struct{}) (struct{}, error) {
		return struct{}{}, stream(s, ctx)
	})
	t.rows = append(t.rows, row{name, want, func(ctx context.Context) (string, error) {
		call, err := method.Start(ctx, name, struct{}{})
		if err != nil {
			return "", err
		}
		var text strings.Builder
		for chunk, err := range call.Stream(ctx) {
			if err != nil {
				return "", err
			}
			text.WriteString(chunk.Text)
		}
		_, err = call.Result(ctx)
		return text.String(), err
	}})
}

func chunks(texts ...string) func(*shell, limpet.Context) error {
	return func(_ *shell, ctx limpet.Context) (err error) {
		for _, text := range texts {
			err = errors.Join(err, ctx.Stream([]byte(text)))
		}
		return err
	}
}

func (t *table) addRows() {
	addValue[string](t, "text", "é😀", `"é😀"`)
	addValue[string](t, "text that is cut inside a character", "aé"[:2], anError)
	addValue[map[string]int](t, "key that isn't UTF-8", map[string]int{"\xff": 1}, anError)
	addValue[string](t, "half of a character from JavaScript", json.RawMessage(`"a\ud83d"`), anError)
	addValue[[]byte](t, "bytes", []byte{0, 255}, "[]byte{0x0, 0xff}")
	addValue[string](t, "time", time.Unix(0, 0).UTC(), `"1970-01-01T00:00:00Z"`)
	addValue[int64](t, "large number", int64(1<<53+1), "9007199254740993")
	addValue[float64](t, "large number as float64", int64(1<<53+1), anError)
	addValue[any](t, "large number in any", int64(1<<53+1), anError)
	addValue[any](t, "NaN", math.NaN(), anError)
	addValue[float32](t, "price as float32", 1234567.89, anError)
	addValue[[]int](t, "null for a number", []any{nil}, anError)
	addValue[[2]int](t, "list that is longer than its array", []int{1, 2, 3}, anError)
	addValue[map[int]int](t, "key with leading zeros", map[string]int{"00501": 1}, anError)
	t.addStream("character in two chunks", "aé", chunks("a\xc3", "\xa9"))
	t.addStream("stream that ends inside a character", anError, chunks("a\xc3"))
	t.addStream("stream that isn't UTF-8", anError, chunks("caf\xe9 au", " lait"))
	t.addStream("reader that Load starts", "a", func(s *shell, _ limpet.Context) error {
		s.output <- "a"
		return <-s.sent
	})
}

func run(ctx context.Context, file string) error {
	client, err := limpet.New()
	if err != nil {
		return err
	}
	t := &table{client: client, name: "values"}
	t.class = limpet.NewClass(client, t.name, func() *shell { return &shell{} }, limpet.ClassOptions{})
	t.addRows()
	worker, err := limpet.NewWorker(client, "values", limpet.WithClasses(t.class))
	if err != nil {
		return err
	}
	go func() { log.Fatal(worker.Run(ctx)) }()
	for worker.ID() == "" { // the worker gets its ID after it has registered its methods
		time.Sleep(10 * time.Millisecond)
	}
	outcomes := map[string]outcome{}
	for _, r := range t.rows {
		got, err := r.run(ctx)
		outcomes[r.name] = outcome{Got: got, Want: r.want}
		if err != nil {
			outcomes[r.name] = outcome{Got: anError, Want: r.want, Error: err.Error()}
		}
	}
	text, err := json.Marshal(outcomes)
	if err != nil {
		return err
	}
	return os.WriteFile(file, text, 0o600) //nolint:gosec // the test chooses the file
}

func main() {
	if err := run(context.Background(), os.Args[1]); err != nil {
		log.Fatal(err)
	}
}
