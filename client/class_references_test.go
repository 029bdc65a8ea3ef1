package limpet_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

type memo struct{ Text string }

type memos struct{ All []*memo }

// memoPad logs its hooks. F is the type of a further field.
type memoPad[F any] struct {
	limpet.Stored[memos]

	Field        F
	log          *strings.Builder
	failingSaves int
}

func (p *memoPad[F]) Load(limpet.Context) error { p.log.WriteString("load "); return nil }

func (p *memoPad[F]) Rollback(limpet.Context) error { p.log.WriteString("rollback "); return nil }

func (p *memoPad[F]) Save(limpet.Context) error {
	if p.log.WriteString("save "); p.failingSaves > 0 {
		p.failingSaves--
		return errors.New("the store is down")
	}
	return nil
}

func (p *memoPad[F]) Close() error { p.log.WriteString("close "); return nil }

// startMemoPad returns a function that runs code as a method of one key, and the log of the key's hooks.
func startMemoPad[F any](t *testing.T) (run func(func(*memoPad[F]) error) error, log *strings.Builder) {
	t.Helper()
	cluster, log := limpettest.New(t), &strings.Builder{}
	class := limpet.NewClass(cluster.Client(), "pad", func() *memoPad[F] { return &memoPad[F]{log: log} }, limpet.ClassOptions{Saves: limpet.OnLeave})
	var code func(*memoPad[F]) error
	method := limpet.NewMethod(class, "run", func(p *memoPad[F], _ limpet.Context, _ struct{}) (struct{}, error) { return struct{}{}, code(p) })
	cluster.StartWorker(limpet.WithClasses(class))
	return func(next func(*memoPad[F]) error) error {
		code = next
		_, err := method.Call(t.Context(), "ann", struct{}{})
		return err
	}, log
}

func TestWritesThroughAReferenceAreStoredAfterARollback(t *testing.T) {
	type pad = memoPad[*memo]
	declined := &limpet.AppError{Code: "declined"}
	write := func(p *pad) error {
		if p.Field == nil {
			p.Field = p.State.All[1]
		}
		p.Field.Text += "x"
		return nil
	}
	const reloads = "load rollback save close load "
	for name, test := range map[string]struct {
		failing func(*pad)
		hooks   string
	}{
		"the object has changed":   {func(p *pad) { p.Field.Text += "y" }, reloads},
		"equal objects have moved": {func(p *pad) { all := p.State.All; all[0], all[1] = all[1], all[0] }, reloads},
		"nothing has changed":      {func(*pad) {}, "load rollback "},
		"the call has added one":   {func(p *pad) { p.State.All = append(p.State.All, &memo{}) }, "load rollback "},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				run, log := startMemoPad[*memo](t)
				wantNoError(t, run(func(p *pad) error { p.Field = &memo{}; p.State.All = []*memo{{"x"}, p.Field}; return write(p) }))
				wantCode(t, run(func(p *pad) error { test.failing(p); return declined }), "declined")
				wantNoError(t, run(write))
				var texts string
				wantNoError(t, run(func(p *pad) error { texts = fmt.Sprint(*p.State.All[0], *p.State.All[1]); return nil }))
				if texts != "{x} {xx}" || log.String() != test.hooks {
					t.Errorf("got %s and the hooks %q, want %q", texts, log, test.hooks)
				}
			})
		})
	}
}

func TestDiscardedChangeReloadsAnInstanceAfterItIsSaved(t *testing.T) {
	type pad = memoPad[*memo]
	testkit.AtOnce(t, func(t *testing.T) {
		run, log := startMemoPad[*memo](t)
		kept := &memo{}
		wantNoError(t, run(func(p *pad) error { p.Field, p.State.All, p.failingSaves = kept, []*memo{kept}, 1; return nil }))
		kept.Text = "stray"
		check := func(p *pad) error {
			if p.Field != nil {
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

func wantReloadWithField[F any](t *testing.T, want bool) {
	t.Helper()
	testkit.AtOnce(t, func(t *testing.T) {
		run, log := startMemoPad[F](t)
		wantNoError(t, run(func(p *memoPad[F]) error { p.State.All = []*memo{{}}; return nil }))
		wantCode(t, run(func(p *memoPad[F]) error { p.State.All[0].Text = "y"; return &limpet.AppError{Code: "declined"} }), "declined")
		if wantNoError(t, run(func(*memoPad[F]) error { return nil })); strings.Contains(log.String(), "close") != want {
			t.Errorf("%T: got the hooks %q", new(F), log)
		}
	})
}

func TestTypesOfFieldsDecideAboutAReload(t *testing.T) {
	for name, test := range map[string]struct {
		run     func(*testing.T, bool)
		reloads bool
	}{
		"an index":           {wantReloadWithField[map[string]*memo], true},
		"a part":             {wantReloadWithField[*string], true},
		"a closure":          {wantReloadWithField[func()], true},
		"a container":        {wantReloadWithField[sync.Map], true},
		"a copy":             {wantReloadWithField[memo], false},
		"other data":         {wantReloadWithField[map[string][]string], false},
		"a library's client": {wantReloadWithField[*http.Client], false},
	} {
		t.Run(name, func(t *testing.T) { test.run(t, test.reloads) })
	}
}
