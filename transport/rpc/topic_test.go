package rpc_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// topicClient uses one topic through one node.
type topicClient struct {
	t               *testing.T
	streams         compatv1.V1StreamsClient
	namespace, name string
}

// newTopicCluster returns a cluster of two nodes, and a client of the topic "chat" at each node.
func newTopicCluster(t *testing.T, cfg transporttest.Config) (c *transporttest.Cluster, first, second topicClient) {
	t.Helper()
	cfg.Nodes = 2
	c = transporttest.New(t, cfg)
	return c, topicClient{t, c.Nodes[0].Client(t).Streams, "", "chat"}, topicClient{t, c.Nodes[1].Client(t).Streams, "", "chat"}
}

func (c topicClient) tryPublish(producer string, first int64, texts ...string) error {
	r := &compatv1.PublishStreamMessagesRequest{Namespace: c.namespace, Topic: c.name, ProducerId: producer, FirstProducerSeq: first}
	for _, text := range texts {
		r.Entries = append(r.Entries, &compatv1.StreamPublishEntry{Payload: []byte(text)})
	}
	_, err := c.streams.PublishBatch(transporttest.Context(c.t), r)
	return err
}

func (c topicClient) publish(texts ...string) {
	c.t.Helper()
	if err := c.tryPublish("", 0, texts...); err != nil {
		c.t.Fatal(err)
	}
}

func (c topicClient) reset(cursor string) error {
	_, err := c.streams.Reset(transporttest.Context(c.t), &compatv1.ResetStreamTopicRequest{Namespace: c.namespace, Topic: c.name, Cursor: &cursor})
	return err
}

func (c topicClient) metadata() (*compatv1.StreamTopicMetadata, error) {
	return c.streams.GetTopicMetadata(transporttest.Context(c.t), &compatv1.GetStreamTopicMetadataRequest{Namespace: c.namespace, Topic: c.name})
}

type topicSubscription struct {
	*transporttest.Inbox[*compatv1.StreamMessage]
	t       *testing.T
	cursors map[string]string // by message
}

func (c topicClient) subscribe(cursor string) *topicSubscription {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.t.Context())
	c.t.Cleanup(cancel)
	stream, err := c.streams.Subscribe(ctx, &compatv1.SubscribeStreamRequest{Namespace: c.namespace, Topic: c.name, Cursor: &cursor})
	if err != nil {
		c.t.Fatal(err)
	}
	_, _ = stream.Header() // Recv returns the error too
	return &topicSubscription{transporttest.NewInbox(stream.Recv), c.t, map[string]string{}}
}

// want checks that exactly these messages have arrived since the last call, without any delay.
func (s *topicSubscription) want(texts ...string) *topicSubscription {
	s.t.Helper()
	var got []string
	for _, batch := range s.Arrived(s.t) {
		for _, e := range batch.GetEntries() {
			got = append(got, string(e.GetPayload()))
			s.cursors[string(e.GetPayload())] = e.GetCursor()
		}
	}
	if !slices.Equal(got, texts) {
		s.t.Fatalf("got the %d messages %.20q, want %.20q", len(got), got, texts)
	}
	return s
}

func (s *topicSubscription) wantEnd(want transporttest.Error) {
	s.t.Helper()
	s.want()
	transporttest.WantError(s.t, s.WaitForEnd(), want)
}

func expiredCursor(why cause.Code, names ...string) transporttest.Error {
	return transporttest.Error{Code: codes.OutOfRange, Cause: why, Field: "cursor", Names: names}
}

func limitTopics(t *testing.T, c *transporttest.Cluster, bytes, seconds int64) {
	t.Helper()
	c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{
		TenantId: string(c.Tenant), Limits: &limpetv1.TenantLimits{TopicBytes: &bytes, TopicSeconds: &seconds},
	}}})
}

func deleteChatTopic(t *testing.T, c *transporttest.Cluster) {
	t.Helper()
	c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_DeleteTopic{DeleteTopic: &limpetv1.DeleteTopic{TenantId: string(c.Tenant), Topic: "chat"}}})
}

func TestTopicReadersContinueAtAnyNode(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, one, two := newTopicCluster(t, transporttest.Config{RepeatCommands: true})
		early := two.subscribe("").want()
		one.publish("a", "b")
		early.want("a", "b")
		if err := two.tryPublish("p", 0, "c"); err != nil {
			t.Fatal(err)
		}
		early.want("c")
		one.subscribe("").want("a", "b", "c")
		one.subscribe(early.cursors["a"]).want("b", "c")

		c.Nodes[1].Hub.SetIsolated(true)
		early.wantEnd(transporttest.Error{Code: codes.Unavailable})
		one.publish("d")
		resumed := one.subscribe(early.cursors["c"]).want("d")
		c.ReloadSnapshot(t)
		one.publish("e")
		resumed.want("e")
	})
}

func TestTopicsAtANodeThatIsBehind(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, one, two := newTopicCluster(t, transporttest.Config{})
		behind := c.Nodes[1]
		behind.Lag()
		one.publish("a", "b")
		reader := two.subscribe(one.subscribe("").want("a", "b").cursors["a"]).want("b")

		behind.Lag()
		one.publish("c")
		reader.want()
		behind.CatchUpBySnapshot()
		reader.want("c")

		behind.Lag()
		one.publish("d")
		got, err := two.metadata()
		if err != nil || got.GetMessageCount() != 4 || got.GetLatestCursor() != reader.want("d").cursors["d"] ||
			got.GetTenantId() != string(c.Tenant) || !got.GetLastPublishedAt().AsTime().Equal(c.Wall()) {
			t.Errorf("the metadata is %v, %v", got, err)
		}

		behind.Lag()
		if err := one.reset(""); err != nil {
			t.Fatal(err)
		}
		two.subscribe("").want()
	})
}

func TestResetAffectsOnlyNewReadersWithoutACursor(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, one, two := newTopicCluster(t, transporttest.Config{})
		early := two.subscribe("")
		c.Nodes[1].Lag()
		one.publish("a", "b")
		if err := one.reset(""); err != nil {
			t.Fatal(err)
		}
		one.publish("c")
		c.Nodes[1].CatchUp()
		early.want("a", "b", "c")
		one.subscribe("").want("c")
		one.subscribe(early.cursors["a"]).want("b", "c")
		if err := one.reset(early.cursors["a"]); err != nil {
			t.Fatal(err)
		}
		one.subscribe("").want("b", "c")
	})
}

func TestTopicReadersNeverSkipSilently(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, one, two := newTopicCluster(t, transporttest.Config{})
		limitTopics(t, c, 0, 60)
		one.publish("a")
		current, slow := one.subscribe("").want("a"), two.subscribe("").want("a")
		c.Nodes[1].Lag()
		one.publish("b")
		current.want("b") // before it expires: Advance doesn't wait for readers
		c.Advance(30 * time.Second)
		one.publish("c")
		cursors := current.want("c").cursors
		c.Advance(31 * time.Second)
		c.Nodes[1].CatchUp()
		slow.wantEnd(expiredCursor(cause.CursorTooOld, "1 message"))
		current.want()
		one.subscribe(cursors["a"]).wantEnd(expiredCursor(cause.CursorTooOld))
		transporttest.WantError(t, one.reset(cursors["a"]), expiredCursor(cause.CursorTooOld))
		one.subscribe(cursors["b"]).want("c")
		one.subscribe("").want("c")

		c.Advance(time.Minute)
		current.wantEnd(expiredCursor(cause.CursorMessageGone))
		_, err := one.metadata()
		transporttest.WantError(t, err, transporttest.Error{Code: codes.NotFound, Cause: cause.TopicUnknown})
		one.subscribe(cursors["c"]).wantEnd(expiredCursor(cause.CursorMessageGone))
		one.publish("1", "2", "3", "4")
		one.subscribe(cursors["c"]).wantEnd(expiredCursor(cause.CursorMessageGone))
	})
}

func TestEndOfATopicHidesNoMessage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, one, two := newTopicCluster(t, transporttest.Config{})
		one.publish("a")
		slow := two.subscribe("").want("a")
		c.Nodes[1].Lag()
		one.publish("b")
		deleteChatTopic(t, c)
		c.Nodes[1].CatchUp()
		slow.wantEnd(expiredCursor(cause.CursorMessageGone))
	})
}

func TestCursorsOfDeletedAndLostMessagesAreRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, one, two := newTopicCluster(t, transporttest.Config{})
		one.publish("saved")
		backup := c.View()
		c.Advance(time.Second)
		one.publish("lost")
		reader := one.subscribe("").want("saved", "lost")
		c.Restore(backup, backup.Era()+1)
		reader.wantEnd(expiredCursor(cause.CursorMessageGone))
		c.Advance(time.Second)
		one.publish("new", "newer")
		one.subscribe(reader.cursors["lost"]).wantEnd(expiredCursor(cause.CursorMessageGone))

		reader = two.subscribe(reader.cursors["saved"]).want("new", "newer")
		c.Nodes[1].Lag()
		deleteChatTopic(t, c)
		one.publish("1", "2", "3", "4")
		c.Nodes[1].CatchUp()
		reader.wantEnd(expiredCursor(cause.CursorMessageGone))
	})
}

func TestTopicsAreSeparate(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, one, _ := newTopicCluster(t, transporttest.Config{})
		node := c.Nodes[0]
		neighbour := node.ClientWith(t, node.TokenOf(t, c.AddTenant(t, "neighbour"), auth.RoleSDK)).Streams
		all := []topicClient{one, {t, neighbour, "", "chat"}, {t, one.streams, "", "Chat"}, {t, one.streams, "a", "b/c"}, {t, one.streams, "a/b", "c"}}
		for i, x := range all {
			x.publish(fmt.Sprint(i))
		}
		cursor := one.subscribe("").want("0").cursors["0"]
		for i, x := range all[1:] {
			x.subscribe("").want(fmt.Sprint(i + 1))
			x.subscribe(cursor).wantEnd(transporttest.Error{Code: codes.InvalidArgument, Cause: cause.CursorOfOtherTopic})
		}
		for _, bad := range []string{"1", cursor[1:], cursor + "AAAA", strings.Repeat("_", len(cursor))} {
			one.subscribe(bad).wantEnd(transporttest.Error{Code: codes.InvalidArgument, Cause: cause.CursorMalformed, Got: bad})
		}
	})
}

// The SDKs decide by these codes whether a request was stored, and whether they send it again as a new producer.
func TestErrorsOfPublishing(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, one, _ := newTopicCluster(t, transporttest.Config{})
		limitTopics(t, c, 2000, 0)
		for _, x := range []struct {
			err  error
			want transporttest.Error
		}{
			{one.tryPublish("p", 3, "a"), transporttest.Error{Code: codes.FailedPrecondition, Cause: cause.ProducerOutOfOrder}},
			{one.tryPublish("p", 0, strings.Repeat("x", 2000)), transporttest.Error{Code: codes.ResourceExhausted, Names: []string{"topic-bytes", "2000"}}},
			{one.tryPublish("p", -1, "a"), transporttest.Invalid("first_producer_seq")},
			{one.tryPublish("", 1, "a"), transporttest.Invalid("producer_id")},
			{one.tryPublish("p", 0), transporttest.Invalid("entries")},
			{topicClient{t, one.streams, "", ""}.tryPublish("p", 0, "a"), transporttest.Invalid("topic")},
			{topicClient{t, one.streams, "a\x00", "b"}.tryPublish("p", 0, "a"), transporttest.Invalid("namespace")},
		} {
			transporttest.WantError(t, x.err, x.want)
		}
		single := &compatv1.PublishStreamMessageRequest{Topic: "chat", ProducerId: "p", Payload: []byte("\xff\x00")}
		for range 2 {
			if _, err := one.streams.Publish(transporttest.Context(t), single); err != nil {
				t.Fatal(err)
			}
		}
		one.subscribe("").want("\xff\x00")
	})
}

// The client has gRPC's default limit of 4 MiB for each response, like the SDKs.
func TestLongTopicsArriveInBatches(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		_, one, _ := newTopicCluster(t, transporttest.Config{})
		var all []string
		for i := range 2000 {
			all = append(all, fmt.Sprint(i))
		}
		all = append(all, strings.Repeat("x", fsm.MaxMessageBytes), "last")
		for _, part := range [][]string{all[:1000], all[1000:2000], all[2000:2001], all[2001:]} {
			one.publish(part...)
		}
		one.subscribe("").want(all...)
	})
}
