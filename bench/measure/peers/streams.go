package peers

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// The path "streams" imitates the answers of a language model. A load is a number of readers, which each ask for one
// answer after another. A turn raises the load until the tokens are too late.
//
// The first token of an answer is the time of the answer's start, and each later token is its own number. A token's delay
// counts from the time at which it was due. So a worker that can't keep up makes its tokens late, and doesn't reduce the load.

const (
	streamsPath = "streams"
	// answerClass streams n tokens in its method "run". TokenInterval is also a constant of its worker.
	answerClass     = "answer"
	tokensPerAnswer = 500
	// TokenInterval is the time between two tokens of an answer.
	TokenInterval = 20 * time.Millisecond
	answerTime    = tokensPerAnswer * TokenInterval
	// maxTokenDelay is the limit for the p99 of a load.
	maxTokenDelay = 150 * time.Millisecond
	// joinTime is the time within which the further readers of a load begin.
	joinTime = 2 * time.Second
	// plainCallers is the number of plain calls in flight, whose processor time the table compares with an answer's.
	plainCallers = 64
)

func streamsOfAllSystems() path {
	loads := []int{25, 50, 100, 200, 300, 400, 500, 700, 1000}
	return path{streamsPath, "Streamed answers", typeScript, answerClass, 10_000, loads, []string{limpet, jetStream}}
}

// Answer asks for an answer with a number of tokens, and passes each one to onToken. The number of the reader selects the node.
type Answer func(ctx context.Context, reader, tokens int, onToken func(text string) error) error

// Token returns the text of the token with an index, in an answer that began at start.
func Token(start time.Time, index int) string {
	if index == 0 {
		return strconv.FormatInt(start.UnixMilli(), 10)
	}
	return " " + strconv.Itoa(index)
}

// streamSample is the result of one load.
type streamSample struct {
	p50, p99 time.Duration
	// nodesMs is the processor time of the three nodes for one answer.
	nodesMs float64
}

// streamTurn is the result of one turn.
type streamTurn struct {
	samples map[int]streamSample // by load, up to the first load that was too high
	highest int                  // the highest load whose p99 was below maxTokenDelay
	// plainCallMs is the processor time of the three nodes for a call without text. Only Limpet has it.
	plainCallMs float64
}

// streamResults contains the turns of each system.
type streamResults map[string][]streamTurn

// measureStreams starts the system, and returns the samples of one turn.
func (t *turn) measureStreams(ctx context.Context) (result streamTurn, err error) {
	var answer Answer
	var plainCall Call
	if t.system == jetStream {
		answer, err = t.startJetStreamAnswers(ctx)
	} else {
		answer, plainCall, err = t.startLimpetAnswers(ctx)
	}
	if err != nil {
		return result, err
	}
	if result, err = t.raiseLoad(ctx, answer); err != nil || plainCall == nil {
		return result, err
	}
	callers := newCallers(plainCall, t.path.keys, false)
	if err = callers.warmUp(ctx, plainCallers, t.warmup); err != nil {
		return result, err
	}
	before := t.nodesMs()
	s, err := callers.measure(ctx, plainCallers, t.duration)
	if err != nil {
		return result, err
	}
	result.plainCallMs = (t.nodesMs() - before) / (s.rate * (rampUp + t.duration).Seconds())
	t.report(fmt.Sprintf("plain calls: %v, %.2f ms of the nodes for each", s, result.plainCallMs))
	return result, s.failures.first
}

// raiseLoad measures one load after the other, each for at least the time of one answer. A failed answer means that
// the load is too high, unless the load is the first one or a token is wrong.
func (t *turn) raiseLoad(ctx context.Context, answer Answer) (streamTurn, error) {
	result := streamTurn{samples: map[int]streamSample{}}
	group, ctx := errgroup.WithContext(ctx)
	r := &readers{answer: answer}
	r.window.Store(&tokenWindow{})
	count := 0
	for _, load := range t.path.loads {
		for ; count < load; count++ {
			reader := count
			group.Go(func() error { return r.read(ctx, reader) })
		}
		testbed.Sleep(ctx, joinTime+rampUp)
		window, before := &tokenWindow{}, t.nodesMs()
		r.window.Store(window)
		testbed.Sleep(ctx, max(t.duration, answerTime))
		r.window.Store(&tokenWindow{})
		if ctx.Err() != nil {
			break
		}
		answers := float64(window.tokens.Load()) / tokensPerAnswer
		s := streamSample{window.delays.Quantile(0.5), window.delays.Quantile(0.99), (t.nodesMs() - before) / answers}
		result.samples[load] = s
		t.report(fmt.Sprintf("%d at once: %.1f answers, p50 %s ms, p99 %s ms, %.1f ms of the nodes for each", load, answers,
			formatLatency(milliseconds(s.p50)), formatLatency(milliseconds(s.p99)), s.nodesMs))
		// The delays lack the wait for an answer's start, so the readers must also have got nearly all their answers.
		if answers < 0.95*float64(load)*float64(max(t.duration, answerTime))/float64(answerTime) || s.p99 >= maxTokenDelay {
			break
		}
		result.highest = load
	}
	r.isOver.Store(true)
	err := group.Wait()
	if err != nil && result.highest > 0 && !errors.Is(err, testbed.ErrWrongAnswer) {
		t.report(fmt.Sprintf("an answer has failed above %d at once: %v", result.highest, err))
		return result, nil
	}
	return result, err
}

// nodesMs returns the processor time that the nodes have used so far.
func (t *turn) nodesMs() (ms float64) {
	for _, pid := range t.nodePIDs {
		seconds, _ := bench.ProcessCPUSeconds(pid) // a node that has ended fails the turn anyway
		ms += 1000 * seconds
	}
	return ms
}

// readers makes the load of a turn, and checks each token.
type readers struct {
	answer Answer
	window atomic.Pointer[tokenWindow]
	isOver atomic.Bool // the readers finish their answers, and ask for no further ones
}

// tokenWindow has the tokens that arrive during one measurement.
type tokenWindow struct {
	delays bench.Histogram
	tokens atomic.Int64
}

// read asks for one answer after another. The first one has a random length, so that the readers aren't in step.
func (r *readers) read(ctx context.Context, reader int) error {
	testbed.Sleep(ctx, rand.N(joinTime))     //nolint:gosec // needs no secure random number
	tokens := 1 + rand.IntN(tokensPerAnswer) //nolint:gosec // needs no secure random number
	for ; !r.isOver.Load(); tokens = tokensPerAnswer {
		if err := r.readAnswer(ctx, reader, tokens); err != nil {
			return fmt.Errorf("reader %d: %w", reader, err)
		}
	}
	return nil
}

func (r *readers) readAnswer(ctx context.Context, reader, tokens int) error {
	var start time.Time
	next := 0
	err := r.answer(ctx, reader, tokens, func(text string) error {
		if next == 0 {
			ms, _ := strconv.ParseInt(text, 10, 64) // the comparison below finds other texts
			start = time.UnixMilli(ms)
		}
		if want := Token(start, next); text != want {
			return fmt.Errorf("%w: token %d is %q, and not %q", testbed.ErrWrongAnswer, next, text, want)
		}
		window := r.window.Load()
		window.delays.Record(max(0, time.Since(start)-time.Duration(next)*TokenInterval))
		window.tokens.Add(1)
		next++
		return nil
	})
	if err == nil && next != tokens {
		err = fmt.Errorf("the answer has ended after %d of %d tokens", next, tokens)
	}
	return err
}

// awaitFirstAnswers waits until each node has served a short answer.
func awaitFirstAnswers(ctx context.Context, answer Answer) (err error) {
	for reader := range nodes {
		err = errors.Join(err, testbed.Retry(ctx, time.Minute, func() error {
			ctx, cancel := context.WithTimeout(ctx, callTimeout)
			defer cancel()
			return answer(ctx, reader, 1, func(string) error { return nil })
		}))
	}
	return err
}

// markdown returns a table with a row for each load, and the highest load of each system.
func (r streamResults) markdown(p path) string {
	var text strings.Builder
	titles := []any{"Answers at once"}
	for _, system := range p.systems {
		titles = append(titles, system+", p50 ms", "p99 ms", "nodes' ms for an answer")
		if system == limpet {
			titles = append(titles, "as plain calls")
		}
	}
	rows := testbed.NewTable(&text, titles...)
	for _, load := range p.loads {
		cells := []any{load}
		for _, system := range p.systems {
			cells = append(cells, r.cells(system, load)...)
		}
		rows.Row(cells...)
	}
	fmt.Fprintf(&text, "\nThe highest number of answers at once with a p99 below %v:\n\n", maxTokenDelay)
	for _, system := range p.systems {
		var highest []float64
		for _, turn := range r[system] {
			highest = append(highest, float64(turn.highest))
		}
		fmt.Fprintf(&text, "* %s: %s\n", system, testbed.Spread(highest, 0))
	}
	return text.String()
}

// cells returns the figures of the turns that have reached a load.
func (r streamResults) cells(system string, load int) []any {
	var p50, p99, nodesMs, plainCalls []float64
	for _, turn := range r[system] {
		if s, ok := turn.samples[load]; ok {
			p50, p99 = append(p50, milliseconds(s.p50)), append(p99, milliseconds(s.p99))
			nodesMs, plainCalls = append(nodesMs, s.nodesMs), append(plainCalls, s.nodesMs/turn.plainCallMs)
		}
	}
	cells := []any{testbed.Spread(p50, 0), testbed.Spread(p99, 0), testbed.Spread(nodesMs, 0)}
	if system == limpet {
		cells = append(cells, testbed.Spread(plainCalls, 0))
	}
	return cells
}
