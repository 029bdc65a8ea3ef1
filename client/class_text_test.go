package limpet_test

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestCutTextIsReplacedWithOneWarningForEachMethod(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var log bytes.Buffer
		cluster := limpettest.New(t, limpet.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		class := limpet.NewClass(cluster.Client(), "echo", func() *echo { return &echo{} }, limpet.ClassOptions{})
		cut := limpet.NewMethod(class, "cut", func(_ *echo, _ limpet.Context, in string) (string, error) { return in[:2], nil })
		say := limpet.NewMethod(class, "say", func(_ *echo, ctx limpet.Context, _ amount) (int, error) {
			return 0, errors.Join(ctx.Stream([]byte("caf\xe9 \xc3")), limpet.StreamValue(ctx, 1), ctx.Stream([]byte("a\xc3")))
		})
		cluster.StartWorker(limpet.WithClasses(class))
		for range 2 {
			if got, err := cut.Call(t.Context(), "k", "aé"); got != "a\ufffd" || err != nil {
				t.Errorf("got %q and the error %v", got, err)
			}
			call, err := say.Start(t.Context(), "k", amount{})
			wantNoError(t, err)
			want := []limpet.Chunk{{Text: "caf? "}, {Text: "?"}, {JSON: "1"}, {Text: "a"}, {Text: "?"}}
			if got := readChunks(t, call); !slices.Equal(got, want) {
				t.Errorf("got the chunks %+v, want %+v", got, want)
			}
			_, err = call.Result(t.Context())
			wantNoError(t, err)
		}
		if text := log.String(); strings.Count(text, "method=echo.cut") != 1 || strings.Count(text, "method=echo.say") != 1 {
			t.Errorf("got the log %s, want one warning for each method", text)
		}
	})
}

type notes struct{ limpet.Stored[struct{}] }

func TestTimerAndEventRefuseCutText(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "notes", func() *notes { return &notes{} }, limpet.ClassOptions{})
		var note *limpet.Method[string, struct{}]
		note = limpet.NewMethod(class, "note", func(n *notes, ctx limpet.Context, _ string) (struct{}, error) {
			if note.SetTimer(ctx, "later", time.Hour, "\xc3") == nil || n.Publish(ctx, "\xc3") == nil {
				t.Error("a timer or an event has accepted text that isn't UTF-8")
			}
			return struct{}{}, nil
		})
		cluster.StartWorker(limpet.WithClasses(class))
		_, err := note.Call(t.Context(), "k", "")
		wantNoError(t, err)
	})
}

func TestContextOfLoadStreamsDuringItsCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, _ := startCounters(t)
		var stream func([]byte) error
		s.on("load", func(ctx limpet.Context) error {
			stream = ctx.Stream
			return nil
		})
		s.on("add", func(limpet.Context) error { return stream([]byte("a")) })
		if got := readChunks(t, s.start(s.add, "a")); !slices.Equal(got, []limpet.Chunk{{Text: "a"}}) {
			t.Errorf("got the chunks %+v, want a", got)
		}
	})
}
