package limpet_test

import (
	"container/list"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

type memo struct{ Text string }

type memos struct{ All []*memo }

// memoPad keeps a reference into its state, and logs its hooks.
type memoPad struct {
	limpet.Stored[memos]

	note         *memo
	log          *strings.Builder
	failingSaves int
}

func (p *memoPad) Load(limpet.Context) error { p.log.WriteString("load "); return nil }

func (p *memoPad) Rollback(limpet.Context) error { p.log.WriteString("rollback "); return nil }

func (p *memoPad) Save(limpet.Context) error {
	if p.log.WriteString("save "); p.failingSaves > 0 {
		p.failingSaves--
		return errors.New("the store is down")
	}
	return nil
}

func (p *memoPad) Close() error { p.log.WriteString("close "); return nil }

// startMemoPad returns a function that runs code as a method of one key, and the log of the key's hooks.
func startMemoPad(t *testing.T) (run func(func(*memoPad) error) error, log *strings.Builder) {
	t.Helper()
	cluster, log := limpettest.New(t), &strings.Builder{}
	class := limpet.NewClass(cluster.Client(), "pad", func() *memoPad { return &memoPad{log: log} }, limpet.ClassOptions{Saves: limpet.OnLeave})
	var code func(*memoPad) error
	method := limpet.NewMethod(class, "run", func(p *memoPad, _ limpet.Context, _ struct{}) (struct{}, error) { return struct{}{}, code(p) })
	cluster.StartWorker(limpet.WithClasses(class))
	return func(next func(*memoPad) error) error {
		code = next
		_, err := method.Call(t.Context(), "ann", struct{}{})
		return err
	}, log
}

func TestWritesThroughAReferenceAreStoredAfterARollback(t *testing.T) {
	declined := &limpet.AppError{Code: "declined"}
	write := func(p *memoPad) {
		if p.note == nil {
			p.note = p.State.All[1]
		}
		p.note.Text += "x"
	}
	const reloads = "load rollback save close load "
	for name, test := range map[string]struct {
		failing func(*memoPad)
		hooks   string
	}{
		"the object has changed":   {func(p *memoPad) { p.note.Text += "y" }, reloads},
		"equal objects have moved": {func(p *memoPad) { all := p.State.All; all[0], all[1] = all[1], all[0] }, reloads},
		"nothing has changed":      {func(*memoPad) {}, "load rollback "},
		"the call has added one":   {func(p *memoPad) { p.State.All = append(p.State.All, &memo{}) }, "load rollback "},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				run, log := startMemoPad(t)
				wantNoError(t, run(func(p *memoPad) error { p.note = &memo{}; p.State.All = []*memo{{"x"}, p.note}; write(p); return nil }))
				wantCode(t, run(func(p *memoPad) error { test.failing(p); return declined }), "declined")
				wantNoError(t, run(func(p *memoPad) error { write(p); return nil }))
				var texts string
				wantNoError(t, run(func(p *memoPad) error { texts = fmt.Sprint(*p.State.All[0], *p.State.All[1]); return nil }))
				if texts != "{x} {xx}" || log.String() != test.hooks {
					t.Errorf("got %s and the hooks %q, want %q", texts, log, test.hooks)
				}
			})
		})
	}
}

func TestDiscardedChangeReloadsAnInstanceAfterItIsSaved(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		run, log := startMemoPad(t)
		kept := &memo{}
		wantNoError(t, run(func(p *memoPad) error { p.note, p.State.All, p.failingSaves = kept, []*memo{kept}, 1; return nil }))
		kept.Text = "stray"
		check := func(p *memoPad) error {
			if p.note != nil {
				t.Error("a method has got the old reference")
			}
			return nil
		}
		if err := run(check); err == nil || !strings.Contains(err.Error(), "the store is down") {
			t.Errorf("got the error %v, want the error of Save", err)
		}
		if wantNoError(t, run(check)); log.String() != "load rollback save save close load " {
			t.Errorf("got the hooks %q", log)
		}
	})
}

type withField[F any] struct {
	limpet.Stored[memos]

	Field F
}

type withRollback[F any] struct{ withField[F] }

func (*withRollback[F]) Rollback(limpet.Context) error { return nil }

func TestTypesOfFieldsDecideAboutAReload(t *testing.T) {
	for _, test := range []struct {
		instance limpet.Stateful
		reloads  bool
	}{
		{new(withField[map[string]*memo]), true},
		{new(withField[atomic.Pointer[memo]]), true},
		{new(withField[*string]), true},
		{new(withField[func()]), true},
		{new(withField[error]), true},
		{new(withField[sync.Map]), true},
		{new(withField[list.List]), true},
		{new(withField[memo]), false},
		{new(withField[map[string][]string]), false},
		{new(withField[*http.Client]), false},
		{new(withRollback[*memo]), true},
		{new(withRollback[func()]), false},
		{new(withRollback[any]), false},
	} {
		if got := limpet.MayReferTo[*memo](test.instance); got != test.reloads {
			t.Errorf("%T: got %v", test.instance, got)
		}
	}
}
