package limpet_test

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// playAnswers runs a call for each script at one worker, and returns the requests with text as "MILLISECOND:TEXT+TEXT". In a script, a
// number is the millisecond to wait for, and each other word is streamed. The nodes answer a round with roundError.
func playAnswers(t *testing.T, roundError error, scripts ...string) string {
	t.Helper()
	requests, began := new(journal), time.Now()
	record := func(texts ...*limpetv1.PutTextRequest) {
		words := make([]string, len(texts))
		for i, text := range texts {
			for _, chunk := range text.GetChunks() {
				words[i] += chunk.GetText()
			}
		}
		slices.Sort(words)
		requests.add("%03d:%s", time.Since(began).Milliseconds(), strings.Join(words, "+"))
	}
	cluster := limpettest.New(t, intercept(func(request, _ any, send func() error) error {
		switch r := request.(type) {
		case *limpetv1.PutTextRequest:
			record(r)
		case *limpetv1.PutTextsRequest:
			record(r.GetTexts()...)
			return roundError
		}
		return send()
	}))
	class := limpet.NewClass(cluster.Client(), "echo", func() *echo { return &echo{} }, limpet.ClassOptions{})
	say := limpet.NewMethod(class, "say", func(_ *echo, ctx limpet.Context, script string) (_ int, err error) {
		limpet.UseTextRounds(ctx)
		for word := range strings.FieldsSeq(script) {
			if ms, notNumber := strconv.Atoi(word); notNumber == nil {
				time.Sleep(time.Until(began.Add(time.Duration(ms) * time.Millisecond)))
			} else {
				err = errors.Join(err, ctx.Stream([]byte(word)))
			}
		}
		return 0, err
	})
	cluster.StartWorker(limpet.WithClasses(class), limpet.WithSlots(100))
	calls := make([]*limpet.Call[int], len(scripts))
	for i, script := range scripts {
		var err error
		calls[i], err = say.Start(t.Context(), fmt.Sprint("k", i), script)
		wantNoError(t, err)
	}
	for _, call := range calls {
		_, err := call.Result(t.Context())
		wantNoError(t, err)
	}
	return strings.Join(slices.Sorted(strings.SplitSeq(requests.String(), ", ")), " ")
}

func TestTextLeavesInRounds(t *testing.T) {
	two := []string{"a 10 b 20 c 30 d 60 e 200", "15 A 25 B 65 C 200"}
	for name, c := range map[string]struct {
		roundError error
		scripts    []string
		want       string
	}{
		"one call":        {nil, []string{"a 10 b 20 c 30 d 60 e 200"}, "000:a 010:b 050:cd 091:e"},
		"a quiet worker":  {nil, []string{"a 10 b 60 c 200"}, "000:a 010:b 060:c"},
		"the last words":  {nil, []string{"a 10 b 20 c 30 d 35"}, "000:a 010:b 035:cd"},
		"two calls":       {nil, two, "000:a 010:b 015:A 050:B+cd 092:C+e"},
		"a refused round": {status.Error(codes.NotFound, "injected"), two, "000:a 010:b 015:A 050:B 050:B+cd 050:cd 092:C 092:C+e 092:e"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				if got := playAnswers(t, c.roundError, c.scripts...); got != c.want {
					t.Errorf("got the requests %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestLargeRoundIsSplitAndPausesFor80Milliseconds(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		scripts := slices.Repeat([]string{"a 20" + strings.Repeat(" b", 20) + " 60 c 200"}, 60)
		var got []string
		for request := range strings.FieldsSeq(playAnswers(t, nil, append(scripts, "a 10 b 15")...)) {
			if at, texts, _ := strings.Cut(request, ":"); at > "020" {
				got = append(got, fmt.Sprint(at, ":", strings.Count(texts, "+")+1))
			}
		}
		if slices.Sort(got); strings.Join(got, " ") != "050:10 050:50 130:60" {
			t.Errorf("got these numbers of texts: %v", got)
		}
	})
}
