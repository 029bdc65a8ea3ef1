package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// publishAs returns a command that publishes messages. The message "@ID" refers to an upload.
func publishAs(producer string, first int64, topic string, messages ...string) fsm.Command {
	c := &limpetv1.PublishMessages{TenantId: testTenant, Topic: topic, Producer: producer, First: first}
	for _, text := range messages {
		x := &limpetv1.TopicMessage{Payload: []byte(text)}
		if id, ok := strings.CutPrefix(text, "@"); ok {
			x = &limpetv1.TopicMessage{UploadId: id}
		}
		c.Messages = append(c.Messages, x)
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_PublishMessages{PublishMessages: c}}
}

func publish(topic string, messages ...string) fsm.Command {
	return publishAs("", 0, topic, messages...)
}

func uploadPart(id string, part int64, data string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_UploadPayload{UploadPayload: &limpetv1.UploadPayload{
		TenantId: testTenant, UploadId: id, Part: part, Data: []byte(data),
	}}}
}

func resetChat() fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ResetTopic{ResetTopic: &limpetv1.ResetTopic{TenantId: testTenant, Topic: "chat"}}}
}

func deleteTopic(topic string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_DeleteTopic{DeleteTopic: &limpetv1.DeleteTopic{TenantId: testTenant, Topic: topic, Actor: "ops"}}}
}

func setTopicLimits(bytes int64, age time.Duration) fsm.Command {
	return putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{TopicBytes: &bytes, TopicSeconds: new(int64(age / time.Second))}})
}

func (b *testCluster) topic(name string) *state.Topic {
	x, _ := b.m.Peek().Topic(state.PublishedTopicID(testTenant, "", name))
	return x
}

// readTopic returns the stored messages of a topic, in the notation of publishAs and separated by blanks.
func (b *testCluster) readTopic(name string) string {
	x := b.topic(name)
	if x == nil {
		return ""
	}
	var out []string
	for c := range b.m.Peek().Messages(x, 0) {
		out = append(out, map[bool]string{true: "@"}[c.IsReference]+string(c.Message))
	}
	return strings.Join(out, " ")
}

func (b *testCluster) expectTopic(name, want string) {
	b.t.Helper()
	if got := b.readTopic(name); got != want {
		b.t.Errorf("topic %s has the messages %q, want %q", name, got, want)
	}
}

func (b *testCluster) expectNoTopicData() {
	b.t.Helper()
	if v := b.m.Peek(); v.TopicBytes() != 0 {
		b.t.Errorf("topics still use %d bytes", v.TopicBytes())
	}
}

func (b *testCluster) expectTopicChanged(name string, cmds ...fsm.Command) {
	b.t.Helper()
	effects := fsm.Fork(b.m.View()).Apply(&fsm.Entry{Stamp: state.Stamp{Instant: b.now}, Commands: cmds}).Effects
	if !slices.Contains(effects, fsm.Effect{Kind: fsm.TopicChanged, ID: string(state.PublishedTopicID(testTenant, "", name))}) {
		b.t.Errorf("the effects %v wake no reader of topic %s", effects, name)
	}
}

func newTopicCluster(t *testing.T) *scenarioPlayer {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.now = state.Instant(time.Second)
	return p
}

func TestProducersPublishEachMessageOnce(t *testing.T) {
	p := newTopicCluster(t)
	p.applyAll(publishAs("p", 0, "chat", "a", "b"), publishAs("q", 0, "chat", "x"), publishAs("p", 2, "chat", "c"), publishAs("p", 0, "other", "z"))
	for _, repeat := range []fsm.Command{publishAs("p", 2, "chat", "c"), publishAs("p", 0, "chat", "a", "b"), publishAs("q", 0, "chat", "x")} {
		if res := p.apply(repeat); !res.Ignored || res.Refusal != nil {
			t.Errorf("the repeated request %v has the result %+v", repeat, res)
		}
	}
	p.expectRefusal(publishAs("p", 4, "chat", "gap"), `CONFLICT producer_seq "4": PRODUCER_OUT_OF_ORDER...3...`)
	p.expectRefusal(publishAs("new", 1, "chat", "gap"), `CONFLICT producer_seq "1": PRODUCER_OUT_OF_ORDER...0...`)
	p.expectRefusal(publishAs("p", 2, "chat", "another text"), `CONFLICT producer_seq "2": PRODUCER_OUT_OF_ORDER...`)
	p.expectRefusal(publishAs("p", 2, "chat", "c", "d"), `CONFLICT producer_seq "2": PRODUCER_OUT_OF_ORDER...`)
	p.advance(10*time.Minute - 1)
	p.applyAll(publishAs("p", 3, "chat", "d"))
	p.advance(1)
	p.expectRefusal(publishAs("q", 1, "chat", "late"), `CONFLICT producer_seq "1": PRODUCER_OUT_OF_ORDER...0...`)
	p.applyAll(publishAs("p", 4, "chat", "e"))
	p.expectTopic("chat", "a b x c d e")
	p.expectTopic("other", "z")
	verifyReplay(t, p.testCluster)
}

func TestInvalidMessagesAreRefusedTogether(t *testing.T) {
	p := newTopicCluster(t)
	both := publish("chat", "a")
	both.GetPublishMessages().GetMessages()[0].UploadId = p.id("u")
	p.expectRefusal(publish("", "a"), `INVALID topic "": MUST_NOT_BE_EMPTY...`)
	p.expectRefusal(publish("chat"), `INVALID entries "": MUST_NOT_BE_EMPTY...`)
	p.expectRefusal(publish("chat", "a", ""), `INVALID entries[1].payload "0 bytes": MESSAGE_MALFORMED`)
	p.expectRefusal(both, `INVALID entries[0].payload "1 bytes": MESSAGE_MALFORMED`)
	p.expectRefusal(publish("chat", "a", "@"+p.id("u")), `INVALID payload_ref ...UPLOAD_UNKNOWN...`)
	p.expectRefusal(publish("chat", slices.Repeat([]string{"a"}, fsm.MaxMessagesPerCommand+1)...), `INVALID entries "1001": TOPIC_INPUT_TOO_LARGE...`)
	p.expectRefusal(publish("chat", "a", strings.Repeat("x", fsm.MaxMessageBytes+1)), `INVALID payload.bytes ...TOPIC_INPUT_TOO_LARGE...`)
	p.expectRefusal(withTenant(p.nextID(), publish("chat", "a")), `NOT_FOUND tenant_id ...`)
	p.expectRefusal(setTopicLimits(0, fsm.MaxTopicAge+time.Second), `INVALID limits.topic_seconds "31536001": TOPIC_AGE_TOO_LONG...`)
	p.expectRefusal(setTopicLimits(-1, 0), `INVALID limits.topic_bytes "-1"...`)
	if got := fsm.FeatureOf(setTopicLimits(0, 0)); got != feature.Topics {
		t.Errorf("limits for topics need the feature %q", got)
	}
}

func TestMessagesExpire(t *testing.T) {
	p := newTopicCluster(t)
	p.expectTopicChanged("chat", publish("chat", "a"))
	p.applyAll(publish("chat", "a"))
	p.advance(time.Hour)
	p.applyAll(publish("chat", "b"), publish("other", "x"))
	p.advance(23*time.Hour + time.Second - 1)
	p.expectTopic("chat", "a b")
	p.advance(1)
	p.expectTopic("chat", "b")

	p.applyAll(setTopicLimits(0, 48*time.Hour))
	p.advance(24 * time.Hour)
	p.applyAll(publish("chat", "c"))
	p.expectTopic("chat", "b c")
	p.applyAll(setTopicLimits(0, time.Minute))
	p.advance(time.Second)
	p.expectTopic("chat", "c")
	if p.topic("other") != nil {
		t.Error("a topic outlasts its last message")
	}
	p.now = p.now.Add(time.Minute)
	p.expectTopicChanged("chat")
	p.apply()
	p.expectNoTopicData()
	verifyReplay(t, p.testCluster)
}

func TestFullTopicsRefuseMessagesAndDropNone(t *testing.T) {
	p := newTopicCluster(t)
	p.applyAll(publishAs("p", 0, "chat", "a"))
	limit := p.m.Peek().TopicBytes() + state.MessageCost(1)
	p.applyAll(setTopicLimits(int64(limit), time.Minute))
	p.expectRefusal(publishAs("p", 1, "chat", "bb"), `EXHAUSTED payload ...TENANT_LIMIT/TOPIC_BYTES...`)
	p.expectRefusal(publishAs("q", 0, "chat", "b"), `EXHAUSTED payload ...TENANT_LIMIT/TOPIC_BYTES...`)
	p.expectRefusal(publish("other", "b"), `EXHAUSTED payload ...TENANT_LIMIT/TOPIC_BYTES...`)
	p.expectRefusal(uploadPart(p.id("u"), 1, "b"), `EXHAUSTED payload ...TENANT_LIMIT/TOPIC_BYTES...`)
	p.advance(30 * time.Second)
	p.applyAll(publishAs("p", 1, "chat", "b"), publishAs("p", 1, "chat", "b"))
	p.expectTopic("chat", "a b")
	p.advance(31 * time.Second)
	p.applyAll(publishAs("p", 2, "chat", "c"))
	p.expectTopic("chat", "b c")
}

func TestTenantsShareTheRoomForTopics(t *testing.T) {
	p := newTopicCluster(t)
	text := func(kB int) string { return strings.Repeat("x", kB*1000) }
	p.applyAll(settingsCommand(&limpetv1.Settings{MaxLiveBytes: 400_000}))
	p.expectRefusal(publish("chat", text(100)), `EXHAUSTED payload ...NO_ROOM/TOPICS...100000...`)
	p.applyAll(publish("chat", text(60)))
	other := p.createTenant("acme", nil)
	p.expectRefusal(publish("chat", "a"), `EXHAUSTED payload ...TENANT_SHARE/TOPICS...`)
	p.applyAll(withTenant(other, publish("chat", text(15))), setTopicLimits(1<<40, 0), publish("chat", text(20)))
	p.expectRefusal(publish("chat", text(5)), `EXHAUSTED payload ...NO_ROOM/TOPICS...`)
	if got := p.topic("chat").CountMessages(); got != 2 {
		t.Errorf("the topic has %d messages, want its own 2", got)
	}
}

func TestUploadsLastAsLongAsTheirMessages(t *testing.T) {
	p := newTopicCluster(t)
	used, unused := p.id("used"), p.id("unused")
	exists := func(id string) bool { _, ok := fsm.FindUpload(p.m.Peek(), testTenant, id); return ok }
	p.applyAll(uploadPart(used, 1, "a"), uploadPart(used, 1, "a"), uploadPart(used, 2, "b"), uploadPart(unused, 1, "x"))
	p.expectRefusal(uploadPart(used, 4, "d"), `NOT_FOUND upload_id ...UPLOAD_UNKNOWN...`)
	p.expectRefusal(withTenant(p.createTenant("acme", nil), publish("chat", "@"+used)), `INVALID payload_ref ...`)
	p.advance(fsm.UploadTimeout - 1)
	p.applyAll(publish("chat", "@"+used, "@"+used), publish("other", "@"+used))
	p.expectRefusal(uploadPart(used, 3, "c"), `NOT_FOUND upload_id ...`)
	if upload, _ := fsm.FindUpload(p.m.Peek(), testTenant, used); !exists(unused) || upload.CountMessages() != 2 {
		t.Fatalf("before the timeout, the unused upload exists: %t, and the used one is %+v", exists(unused), upload)
	}
	if upload, _ := fsm.FindUpload(p.m.Peek(), testTenant, used); p.topic("other").UploadBytes != int64(upload.Cost()) {
		t.Errorf("the topic %+v doesn't count its upload %+v", p.topic("other"), upload)
	}
	p.advance(1)
	p.applyAll(deleteTopic("chat"))
	p.advance(time.Second)
	if exists(unused) || !exists(used) {
		t.Errorf("the unused upload exists: %t; the used one: %t", exists(unused), exists(used))
	}
	p.advance(state.DefaultTopicAge + time.Second)
	p.expectNoTopicData()
	verifyReplay(t, p.testCluster)
}

func TestResetKeepsTheMessages(t *testing.T) {
	p := newTopicCluster(t)
	resetTo := func(stream state.TaskRunID, after int64) fsm.Command {
		c := resetChat()
		c.GetResetTopic().Stream, c.GetResetTopic().After = string(stream), after
		return c
	}
	p.applyAll(resetChat(), publish("chat", "a", "b"), resetChat(), publish("chat", "c"))
	first := p.topic("chat")
	p.applyAll(resetTo(first.Stream, 1))
	if second := p.topic("chat"); first.StartAfter != 2 || second.StartAfter != 1 {
		t.Errorf("readers begin after the messages %d and then %d, want 2 and 1", first.StartAfter, second.StartAfter)
	}
	p.expectTopic("chat", "a b c")
	p.expectRefusal(resetTo(first.Stream, 4), `EXPIRED cursor ...`)
	p.applyAll(deleteTopic("chat"), publish("chat", "new"))
	p.expectRefusal(resetTo(first.Stream, 1), `EXPIRED cursor ...`)
	if got := p.topic("chat").StartAfter; got != 0 {
		t.Errorf("readers of a new topic begin after the message %d", got)
	}
}

// A log entry that removed a large topic at once would delay all other work.
func TestLargeTopicsAreRemovedInSteps(t *testing.T) {
	for name, remove := range map[string]func(p *scenarioPlayer, tenant string){
		"deletion":       func(p *scenarioPlayer, tenant string) { p.applyAll(withTenant(tenant, deleteTopic("chat"))) },
		"expiry":         func(p *scenarioPlayer, _ string) { p.now = p.now.Add(25 * time.Hour); p.apply() },
		"deleted tenant": func(p *scenarioPlayer, tenant string) { p.applyAll(deleteTenant(tenant, false)); p.apply() },
	} {
		t.Run(name, func(t *testing.T) {
			p := newTopicCluster(t)
			tenant := p.createTenant("acme", nil)
			p.applyAll(withTenant(tenant, uploadPart(p.id("u"), 1, "large")))
			for range 5 {
				p.applyAll(withTenant(tenant, publish("chat", append(slices.Repeat([]string{"a"}, 999), "@"+p.id("u"))...)))
			}
			full := p.m.Peek().TopicBytes()
			remove(p, tenant)
			if left := p.m.Peek().TopicBytes(); left < full/2 || left >= full {
				t.Errorf("after one step, %d of %d bytes are left", left, full)
			}
			p.advance(time.Second)
			p.expectNoTopicData()
		})
	}
}

func TestDeletedTopicFreesItsName(t *testing.T) {
	p := newTopicCluster(t)
	for range 10 {
		p.applyAll(publish("chat", slices.Repeat([]string{"old"}, 1000)...))
	}
	p.expectTopicChanged("chat", deleteTopic("chat"))
	p.applyAll(deleteTopic("chat"))
	p.expectRefusal(deleteTopic("chat"), `NOT_FOUND topic "chat": TOPIC_UNKNOWN`)
	p.applyAll(publish("chat", "new"))
	p.expectTopic("chat", "new")
	p.advance(time.Second)
	p.expectTopic("chat", "new")
	if got, want := p.m.Peek().TopicBytes(), p.topic("chat").Cost(); got != want {
		t.Errorf("topics use %d bytes, want only the %d of the new topic", got, want)
	}
}

// In any order of messages, deletions, limits and restores, a topic has its newest messages without a gap. None is
// removed before the age limit, or more than a second after it.
func TestTopicsKeepExactlyTheirRecentMessages(t *testing.T) {
	testkit.Check(t, func(rt *rapid.T) {
		p, age, count := newTopicCluster(t), 5*time.Second, 0
		p.applyAll(setTopicLimits(0, age))
		type message struct {
			text string
			at   state.Instant
		}
		kept := map[string][]message{}
		names := rapid.SampledFrom([]string{"a", "b", "c"})
		rt.Repeat(map[string]func(*rapid.T){
			"publish": func(rt *rapid.T) {
				count++
				name, text := names.Draw(rt, "topic"), fmt.Sprint(count)
				p.applyAll(publish(name, text))
				kept[name] = append(kept[name], message{text, p.now})
			},
			"sleep": func(rt *rapid.T) { p.advance(time.Duration(rapid.IntRange(1, 3000).Draw(rt, "ms")) * time.Millisecond) },
			"age": func(rt *rapid.T) {
				age = time.Duration(rapid.IntRange(1, 9).Draw(rt, "seconds")) * time.Second
				p.apply(setTopicLimits(0, age))
				p.apply()
			},
			"delete":  func(rt *rapid.T) { name := names.Draw(rt, "topic"); p.apply(deleteTopic(name)); kept[name] = nil },
			"restore": func(*rapid.T) { p.m = restoreFromSnapshot(t, p.m) },
			"": func(rt *rapid.T) {
				for name, all := range kept {
					stored := strings.Fields(p.readTopic(name))
					removed := len(all) - len(stored)
					for i, x := range all {
						old := p.now.Sub(x.at)
						if removed < 0 || i < removed && old < age || i >= removed && (old >= age+time.Second || stored[i-removed] != x.text) {
							rt.Fatalf("at %d, with the limit %s, topic %s has %q of %v", p.now, age, name, stored, all)
						}
					}
					kept[name] = all[removed:]
				}
			},
		})
	})
}
