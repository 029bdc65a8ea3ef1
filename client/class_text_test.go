package limpet_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestTextThatIsNotUTF8FailsTheCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "echo", func() *echo { return &echo{} }, limpet.ClassOptions{})
		cut := limpet.NewMethod(class, "cut", func(_ *echo, _ limpet.Context, in string) (string, error) { return in[:2], nil })
		say := limpet.NewMethod(class, "say", func(_ *echo, ctx limpet.Context, chunk []byte) (int, error) { return 0, ctx.Stream(chunk) })
		cluster.StartWorker(limpet.WithClasses(class))
		_, err := cut.Call(t.Context(), "k", "aé")
		wantCode(t, err, limpet.CodeCrash, "output is", "strings.ToValidUTF8")
		for chunk, want := range map[string][]limpet.Chunk{"caf\xe9 au lait": nil, "a\xc3": {{Text: "a"}}} {
			call, err := say.Start(t.Context(), "k", []byte(chunk))
			wantNoError(t, err)
			_, err = call.Result(t.Context())
			wantCode(t, err, limpet.CodeCrash, "bytes.ToValidUTF8")
			var got []limpet.Chunk
			for chunk, err := range call.Stream(t.Context()) {
				if err == nil {
					got = append(got, chunk)
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("%q: got the chunks %+v, want %+v", chunk, got, want)
			}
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

func streamChunks(ctx context.Context, count, size int) (err error) {
	for range count {
		err = errors.Join(err, limpet.StreamValue(ctx, strings.Repeat("x", size)))
	}
	return err
}

// wantChunkSizes compares the sizes of a call's chunks, and its marks.
func wantChunkSizes[Out any](t *testing.T, call *limpet.Call[Out], want string) {
	t.Helper()
	var got []string
	for _, chunk := range readChunks(t, call) {
		switch {
		case chunk.NewAttempt:
			got = append(got, "new")
		case chunk.Dropped:
			got = append(got, "dropped")
		default:
			got = append(got, strconv.Itoa(len(chunk.Text)))
		}
	}
	if strings.Join(got, " ") != want {
		t.Errorf("got the chunks %v, want %s", got, want)
	}
}

func TestFirstChunkLeavesAtOnceAndTheOthersInBatches(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		batches := new(journal)
		b := newStepBed(t, intercept(func(request, _ any, send func() error) error {
			if r, ok := request.(*limpetv1.PutTextRequest); ok {
				batches.add("%d", len(r.GetChunks()))
				time.Sleep(time.Second)
			}
			return send()
		}))
		call := b.start(func(ctx limpet.Context, _ *stepper) error {
			wantNoError(t, streamChunks(ctx, 1, 1))
			synctest.Wait()
			return errors.Join(do(ctx, "a", func(ctx context.Context) error {
				return errors.Join(streamChunks(ctx, limpetv1.MaxChunksPerCall+1, 1), streamChunks(ctx, 3, 15_000))
			}), failFirstAttempt(ctx))
		})
		attempt := strings.Repeat("1 ", limpetv1.MaxChunksPerCall+2) + "15000 15000 15000"
		wantChunkSizes(t, call, attempt+" new "+attempt)
		batches.want(t, "1, 1000, 3, 1, 1, 1000, 3, 1")
	})
}

func TestTextBeyondALimitIsDroppedAndTheCallCompletes(t *testing.T) {
	for name, c := range map[string]struct {
		sizes    []int
		want     string
		warnings int
	}{
		"the text of an attempt": {sizes: []int{4_000_000, 4_000_000, 1_000_000, 1}, want: "4000000 4000000 dropped"},
		"max-message":            {sizes: []int{1, 5_000_000, 1}, want: "1 dropped", warnings: 1},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newStepBed(t)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				updates, err := b.cluster.Client().Watch(ctx, "stepper", "k", limpet.WatchOptions{Calls: true})
				wantNoError(t, err)
				call := b.start(func(ctx limpet.Context, _ *stepper) (err error) {
					for _, size := range c.sizes {
						err = errors.Join(err, streamChunks(ctx, 1, size))
					}
					return errors.Join(err, limpet.StreamValue(ctx, 1))
				})
				wantChunkSizes(t, call, c.want)
				var last limpet.Update
				for update, err := range updates {
					if update.Kind == limpet.UpdateEnd || err != nil {
						if update.Status != "COMPLETED" || last.Kind != limpet.UpdateChunk || !last.Dropped {
							t.Errorf("got the updates %.100v and %v, and the error %v, want the drop and the completion", last, update, err)
						}
						break
					}
					last = update
				}
				b.wantWarnings(c.warnings, "text is dropped")
			})
		})
	}
}

func TestStepRepeatsTheChunksThatFitAndThenTheDrop(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		b.cluster.KillWorkerAfterStep("inner")
		call := b.start(func(ctx limpet.Context, _ *stepper) error {
			return errors.Join(do(ctx, "outer", func(ctx context.Context) error {
				return errors.Join(do(ctx, "inner", func(ctx context.Context) error { return streamChunks(ctx, 2, 1_500_000) }), streamChunks(ctx, 1, 1))
			}), streamChunks(ctx, 1, 1), errorIf(ctx.RetryCount() < 2))
		})
		wantChunkSizes(t, call, "1500000 1500000 new 1500000 dropped new 1500000 dropped")
		_, err := call.Result(t.Context())
		wantNoError(t, err)
	})
}

func TestRefusedTextFailsNoCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t, intercept(func(request, _ any, send func() error) error {
			if _, ok := request.(*limpetv1.PutTextRequest); ok {
				return status.Error(codes.ResourceExhausted, "injected")
			}
			return send()
		}))
		call := b.start(func(ctx limpet.Context, _ *stepper) error {
			return errors.Join(streamChunks(ctx, 1, 1), do(ctx, "a", func(ctx context.Context) error { return streamChunks(ctx, 1, 2) }))
		})
		wantChunkSizes(t, call, "")
		_, err := call.Result(t.Context())
		wantNoError(t, err)
	})
}

func TestStepsOfACallStoreTheirTextUpToALimitOfItsOwn(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var texts []int
		b := newStepBed(t, intercept(func(request, reply any, send func() error) error {
			if _, ok := request.(*limpetv1.PutTextRequest); ok {
				return nil
			}
			err := send()
			page, _ := reply.(*limpetv1.LoadStepsResponse)
			for _, step := range page.GetSteps() {
				texts = append(texts, len(step.GetStreamed()))
			}
			return err
		}))
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) (err error) {
			for range 5 { // the values and the stored text exceed 16 MiB together
				_, stepError := limpet.Step(ctx, "a", func(ctx context.Context) (string, error) {
					return strings.Repeat("x", 2_000_000), streamChunks(ctx, 1, 2_000_000-len(`[""]`))
				})
				err = errors.Join(err, stepError)
			}
			return errors.Join(err, failFirstAttempt(ctx))
		}))
		if want := []int{2_000_000, 2_000_000, 2_000_000, 2_000_000, len("[null]")}; !slices.Equal(texts, want) {
			t.Errorf("got stored texts of %v bytes, want %v", texts, want)
		}
	})
}
