package fsm_test

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const streamingCall = storedClass + "trigger r c.a sticky=c/1\nstart r.a\n"

// stream sends chunks of the call r from an index on. A text that begins with [ is JSON, and "dropped" is the worker's mark.
func (p *scenarioPlayer) stream(attempt int32, index int, texts ...string) {
	p.t.Helper()
	c := putChunks()
	c.GetPutChunks().Attempt = &attempt
	for i, text := range texts {
		x := &limpetv1.Chunk{TaskRunId: p.id("r"), Index: int64(index + i), Message: []byte(text), IsJson: strings.HasPrefix(text, "[")}
		if text == "dropped" {
			x.Message, x.IsDropped = nil, true
		}
		c.GetPutChunks().Chunks = append(c.GetPutChunks().GetChunks(), x)
	}
	if res := p.apply(c); res.Refusal != nil {
		p.t.Fatal(res.Refusal)
	}
}

// expectText compares the chunks of the call r, each as ATTEMPT/INDEX:START.
func (p *scenarioPlayer) expectText(want string) {
	p.t.Helper()
	var got []string
	for x := range p.m.View().Chunks(p.task("r.a").ID, 0, 0) {
		text := fmt.Sprintf("%.3s", x.Message)
		switch {
		case x.IsDropped:
			text = "dropped"
		case x.IsJSON:
			text = "json" + text
		}
		got = append(got, fmt.Sprintf("%d/%d:%s", x.Attempt, x.Index, text))
	}
	if strings.Join(got, " ") != want {
		p.t.Errorf("the text is %q, want %q", got, want)
	}
}

func TestReadersGetTheChunksOfBatchesUnchanged(t *testing.T) {
	large := strings.Repeat("x", 3<<20)
	for name, c := range map[string]struct {
		play func(*scenarioPlayer)
		want string
	}{
		"text, JSON and nothing": {func(p *scenarioPlayer) { p.stream(0, 0, "[1]", "a", "", "[2]") }, "0/0:json[1] 0/1:a 0/2: 0/3:json[2]"},
		"a repeated request":     {func(p *scenarioPlayer) { p.stream(0, 0, "a", "b"); p.stream(0, 1, "B", "c") }, "0/0:a 0/1:b 0/2:c"},
		"a gap that is filled":   {func(p *scenarioPlayer) { p.stream(0, 2, "c", "d"); p.stream(0, 0, "a", "b", "C", "D", "e") }, "0/0:a 0/1:b 0/2:c 0/3:d 0/4:e"},
		"chunks without indexes": {func(p *scenarioPlayer) { p.stream(0, 0, "a", "b"); p.stream(0, -1, "c") }, "0/0:a 0/1:b 0/2:c"},
		"the highest index":      {func(p *scenarioPlayer) { p.stream(0, math.MaxInt64-1, "a", "b"); p.stream(0, math.MaxInt64, "b") }, fmt.Sprintf("0/%d:a", math.MaxInt64-1)},
		"a late chunk": {func(p *scenarioPlayer) {
			p.stream(0, 0, "a")
			p.playText(otherWorker)
			p.stream(0, 1, "b")
			p.stream(1, 0, "c")
		}, "0/0:a 1/0:c"},
		"the limit":                 {func(p *scenarioPlayer) { p.stream(0, 0, large, large, large, "a"); p.stream(0, 4, "b") }, "0/0:xxx 0/1:xxx 0/2:dropped"},
		"the worker's mark":         {func(p *scenarioPlayer) { p.stream(0, 0, "a", "dropped", "b") }, "0/0:a 0/1:dropped"},
		"a mark that was overtaken": {func(p *scenarioPlayer) { p.stream(0, 2, "c"); p.stream(0, 0, "a", "dropped") }, "0/0:a 0/1:dropped"},
		"an earlier attempt stays while there is room": {func(p *scenarioPlayer) {
			p.stream(0, 0, "a", large, "dropped")
			p.playText(otherWorker)
			p.stream(1, 0, large)
		}, "0/0:a 0/1:xxx 0/2:dropped 1/0:xxx"},
		"an earlier attempt makes room": {func(p *scenarioPlayer) {
			p.stream(0, 0, "a", "b", large, large)
			p.playText(otherWorker)
			p.stream(1, 0, "c", large, large)
		}, "0/0:a 0/1:b 1/0:c 1/1:xxx 1/2:xxx"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newStoredPlayer(t, streamingCall)
			c.play(p)
			p.expectText(c.want)
			p.playText("fail r.a\narchive\nretry r")
			p.expectText(c.want)
			verifyReplay(t, p.testCluster)
		})
	}
}

func TestChunksThatShareACommandAreStoredLikeSingleChunks(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		const twoCalls = streamingCall + "trigger s c.a sticky=c/2\nstart s.a\n"
		together, alone := newStoredPlayer(t, twoCalls), newStoredPlayer(t, twoCalls)
		next, wall := map[string]int64{}, int64(0)
		for range rapid.IntRange(1, 6).Draw(r, "commands") {
			var chunks []*limpetv1.Chunk
			for range rapid.IntRange(1, 3).Draw(r, "parts") {
				id := together.id(rapid.SampledFrom([]string{"r", "s"}).Draw(r, "call"))
				for range rapid.IntRange(1, 5).Draw(r, "chunks") {
					next[id] = max(0, next[id]+rapid.SampledFrom([]int64{0, 0, 0, 0, 0, 0, 2, -3}).Draw(r, "jump"))
					wall += int64(rapid.SampledFrom([]time.Duration{0, 0, 0, 600 * time.Millisecond}).Draw(r, "pause"))
					size := rapid.SampledFrom([]int{0, 1, 5, 900}).Draw(r, "size")
					chunks = append(chunks, &limpetv1.Chunk{
						TaskRunId: id, Index: next[id], Wall: wall, Message: bytes.Repeat([]byte{byte('a' + len(chunks))}, size),
						IsJson: rapid.Bool().Draw(r, "json"), IsDropped: rapid.IntRange(0, 60).Draw(r, "drop") == 30,
					})
					next[id]++
				}
			}
			together.apply(putChunks(chunks...))
			for _, x := range chunks {
				alone.apply(putChunks(x))
			}
		}
		for _, name := range []string{"r.a", "s.a"} {
			got := slices.Collect(together.m.View().StoredChunks(together.task(name).ID, 0, 0))
			want := slices.Collect(alone.m.View().StoredChunks(alone.task(name).ID, 0, 0))
			if len(want) == 0 && next[string(alone.task(name).ID)] > 0 {
				r.Fatalf("%s has no text", name)
			}
			if !slices.EqualFunc(got, want, func(a, b *state.Chunk) bool { return fmt.Sprint(*a) == fmt.Sprint(*b) }) {
				r.Fatalf("%s has %d batches, which differ from the %d batches of single chunks", name, len(got), len(want))
			}
		}
	})
}

func TestFurtherChunksDoNotChangeTheTextOfAnEarlierView(t *testing.T) {
	p := newStoredPlayer(t, streamingCall)
	p.stream(0, 0, "a")
	p.stream(0, 1, "b", strings.Repeat("x", 3000))
	p.stream(0, 3, "c", "d")
	before := slices.Collect(p.m.View().StoredChunks(p.task("r.a").ID, 0, 0))
	p.stream(0, 5, "e", "f")
	if last := before[len(before)-1]; string(last.Message) != "cd" || last.Count != 2 {
		t.Errorf("the earlier batch has become %+v", last)
	}
	p.expectText("0/0:a 0/1:b 0/2:xxx 0/3:c 0/4:d 0/5:e 0/6:f")
}

func TestChunkKeepsItsTimeToASecond(t *testing.T) {
	p := newStoredPlayer(t, streamingCall)
	for i, at := range []time.Duration{0, time.Second, time.Second + 1} {
		p.apply(putChunks(&limpetv1.Chunk{TaskRunId: p.id("r"), Index: int64(i), Wall: int64(at)}))
	}
	var got []time.Duration
	for x := range p.m.View().Chunks(p.task("r.a").ID, 0, 0) {
		got = append(got, time.Duration(x.Wall))
	}
	if want := []time.Duration{0, 0, time.Second + 1}; !slices.Equal(got, want) {
		t.Errorf("the times are %v, want %v", got, want)
	}
}

func TestManyWordsNeedLittleMoreThanTheirBytes(t *testing.T) {
	p := newStoredPlayer(t, streamingCall)
	words := generate(70_000, func(i int) string { return fmt.Sprint(" w", i) })
	for i := 0; i < len(words); i += 1000 {
		p.stream(0, i, words[i:i+1000]...)
	}
	v, text := p.m.View(), len(strings.Join(words, ""))
	if v.OutputBytes() > text*5/4 {
		t.Errorf("%d bytes of text need %d bytes", text, v.OutputBytes())
	}
	for _, from := range []int{0, 1, 500, len(words) - 1, len(words)} {
		var got []string
		for x := range v.Chunks(p.task("r.a").ID, 0, int64(from)) {
			got = append(got, string(x.Message))
		}
		if !slices.Equal(got, words[from:]) {
			t.Errorf("a reader from %d on gets %d chunks, want the last %d words", from, len(got), len(words)-from)
		}
	}
}

func TestTextNeverKeepsAStepFromBeingStored(t *testing.T) {
	p := newStoredPlayer(t, streamingCall)
	text := "[" + jsonText(limpetv1.MaxStepStreamedBytes-2) + "]"
	for count := range int32(6) {
		step := &limpetv1.MethodStep{Name: "model", Count: count + 1, Status: limpetv1.MethodStep_DONE, Value: jsonText(limpetv1.MaxStepValueBytes), Streamed: text}
		if res := p.apply(putStep(p.id("r"), 0, step)); (res.Refusal != nil) != (count == 5) {
			t.Fatalf("step %d: the refusal is %v, but exactly five values fit", count+1, res.Refusal)
		}
	}
	var sizes []int
	for x := range p.m.View().MethodSteps(p.task("r.a").ID, 0) {
		sizes = append(sizes, len(x.Streamed))
	}
	if want := append(slices.Repeat([]int{len(text)}, state.MaxLineBytes/len(text)), len("[null]")); !slices.Equal(sizes, want) {
		t.Errorf("the steps have %v bytes of text, want %v", sizes, want)
	}
}
