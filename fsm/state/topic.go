package state

import (
	"cmp"
	"iter"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

const (
	// DefaultTopicAge is how long the messages of a tenant are stored if its limits set no other time.
	DefaultTopicAge = 24 * time.Hour
	// expiryDelay is how long the removal of an expired message waits for more of them. Without it, a busy topic would
	// cause a log entry for each of its messages.
	expiryDelay = time.Second

	// These are the approximate sizes of objects in memory, with their index entries and without their texts, in bytes.
	messageOverhead  = 256
	topicOverhead    = 512
	producerOverhead = 256
)

// TopicAge returns how long the messages of a tenant with these limits are stored.
func (l TenantLimits) TopicAge() time.Duration {
	return cmp.Or(time.Duration(l.TopicSeconds)*time.Second, DefaultTopicAge)
}

// TopicID identifies a topic. It begins with the ID of the tenant, and a character for the kind of the topic.
type TopicID string

// These characters follow the tenant in a TopicID. Users can find only published topics by a name.
const (
	deletedMark   = "!"
	uploadMark    = "#"
	keyMark       = "$"
	publishedMark = "/"
)

// TopicGroup names topics whose messages expire at the same age: a tenant's published topics, or the topics of its keys.
type TopicGroup string

// PublishedTopicsOf returns the group of a tenant's published topics.
func PublishedTopicsOf(t TenantID) TopicGroup { return TopicGroup(t) }

// KeyTopicsOf returns the group of the topics of a tenant's keys.
func KeyTopicsOf(t TenantID) TopicGroup { return TopicGroup(t + keyMark) }

// PublishedTopicID returns the ID of the topic with a name. The namespace must not contain a zero byte.
func PublishedTopicID(t TenantID, namespace, name string) TopicID {
	return TopicID(string(t) + publishedMark + namespace + "\x00" + name)
}

// UploadID returns the ID of the topic that stores the parts of an uploaded payload.
func UploadID(t TenantID, reference string) TopicID {
	return TopicID(string(t) + uploadMark + reference)
}

// DeletedTopicID returns the ID that a deleted topic has until all its messages are removed.
func DeletedTopicID(x *Topic) TopicID {
	return TopicID(string(x.Tenant) + deletedMark + string(x.Stream))
}

// Topic describes a sequence of chunks that belongs to no run. fsm/topic.go has an overview.
type Topic struct {
	ID     TopicID
	Tenant TenantID
	// Stream takes the place of a task run's ID in the chunks. A topic that is created again has another stream.
	Stream      TaskRunID
	CreatedWall int64
	// The stored chunks have the indexes from Removed+1 to Last. The first chunk of a stream has the index 1.
	Removed, Last int64
	// RemovedWall is the field Wall of the chunk with the index Removed, so that its cursor can still be checked.
	RemovedWall int64
	// OldestAt is the time at which the oldest stored chunk was added.
	OldestAt Instant
	// StartAfter is the index after which readers without a cursor begin.
	StartAfter int64
	// MessageBytes is the sum of [MessageCost] for the stored chunks.
	MessageBytes int64
	// UploadBytes is the size of the uploads to which the stored chunks refer. It only informs users: the usage of the
	// tenant counts each upload as a topic of its own.
	UploadBytes int64
	// References counts the stored messages that refer to an upload.
	References int64
	// RemoveAt is the time at which the removal of a deleted topic or an unused upload begins or continues, or 0.
	RemoveAt Instant
}

// Fields implements codec.Object.
func (x *Topic) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.ID)
	codec.Name(c, 2, &x.Tenant)
	codec.Str(c, 3, &x.Stream)
	codec.Num(c, 4, &x.CreatedWall)
	codec.Num(c, 5, &x.Removed)
	codec.Num(c, 6, &x.Last)
	codec.Num(c, 7, &x.RemovedWall)
	codec.Num(c, 8, &x.OldestAt)
	codec.Num(c, 9, &x.StartAfter)
	codec.Num(c, 10, &x.MessageBytes)
	codec.Num(c, 11, &x.References)
	codec.Num(c, 12, &x.RemoveAt)
	codec.Num(c, 13, &x.UploadBytes)
}

// IsPublished reports whether users know the topic by its name. It is false for all hidden topics.
func (x *Topic) IsPublished() bool {
	return strings.HasPrefix(string(x.ID[len(x.Tenant):]), publishedMark)
}

// IsOfKey reports whether the topic has the events of a key.
func (x *Topic) IsOfKey() bool { return strings.HasPrefix(string(x.ID[len(x.Tenant):]), keyMark) }

// group returns the group of the topic. It returns false for uploads and deleted topics, whose messages don't expire.
func (x *Topic) group() (TopicGroup, bool) {
	if x.IsOfKey() {
		return TopicGroup(x.ID[:len(x.Tenant)+len(keyMark)]), true
	}
	return PublishedTopicsOf(x.Tenant), x.IsPublished()
}

// Name returns the namespace and the name of a published topic.
func (x *Topic) Name() (namespace, name string) {
	namespace, name, _ = strings.Cut(string(x.ID[len(x.Tenant)+len(publishedMark):]), "\x00")
	return namespace, name
}

// CountMessages returns the number of stored chunks.
func (x *Topic) CountMessages() int64 { return x.Last - x.Removed }

// PayloadBytes returns the size of the messages in the stored chunks.
func (x *Topic) PayloadBytes() int { return int(x.MessageBytes - x.CountMessages()*messageOverhead) }

// Cost returns the approximate size of the topic with its chunks, in bytes.
func (x *Topic) Cost() int { return topicOverhead + len(x.ID) + int(x.MessageBytes) }

// MessageCost returns the approximate size in memory of a chunk of a topic whose message has size bytes.
func MessageCost(size int) int { return messageOverhead + size }

// topicAgeKey orders the topics of each group by their oldest message.
type topicAgeKey struct {
	group  TopicGroup
	oldest Instant
	topic  TopicID
}

func lessTopicAge(a, b topicAgeKey) bool {
	return cmp.Or(cmp.Compare(a.group, b.group), cmp.Compare(a.oldest, b.oldest), cmp.Compare(a.topic, b.topic)) < 0
}

// Topic returns a topic of any kind by its ID.
//
//go:noinline
func (v View) Topic(id TopicID) (*Topic, bool) { return tablesOf(v).topics.Get(id) }

// PublishedTopics iterates over the published topics of a tenant, ordered by namespace and name.
//
//go:noinline
func (v View) PublishedTopics(t TenantID) iter.Seq[*Topic] {
	return func(yield func(*Topic) bool) {
		tablesOf(v).topics.Ascend(TopicID(string(t)+publishedMark), func(_ TopicID, x *Topic) bool {
			return x.Tenant == t && yield(x)
		})
	}
}

// AnyTopic returns a topic of a tenant, of any kind.
//
//go:noinline
func (v View) AnyTopic(t TenantID) (found *Topic, ok bool) {
	tablesOf(v).topics.Ascend(TopicID(t), func(_ TopicID, x *Topic) bool {
		found, ok = x, x.Tenant == t
		return false
	})
	return found, ok
}

// OldestTopic returns the topic that has the oldest message of a group.
//
//go:noinline
func (v View) OldestTopic(g TopicGroup) (*Topic, bool) {
	k, ok := tablesOf(v).topicsByAge.First(topicAgeKey{group: g})
	if !ok || k.group != g {
		return nil, false
	}
	return v.Topic(k.topic)
}

// TopicBytes returns the size of the topics, uploads and producers of all tenants.
//
//go:noinline
func (v View) TopicBytes() int { return tablesOf(v).topicBytes }

// TopicAge returns how long the messages of a tenant are stored.
//
//go:noinline
func (v View) TopicAge(id TenantID) time.Duration {
	if t, ok := v.Tenant(id); ok {
		return t.Limits.TopicAge()
	}
	return DefaultTopicAge
}

// MessageAge returns how long the messages of a group are stored.
func (v View) MessageAge(g TopicGroup) time.Duration {
	if strings.HasSuffix(string(g), keyMark) {
		return KeyEventAge
	}
	return v.TopicAge(TenantID(g))
}

// Messages iterates over the stored chunks of a topic whose index is greater than after.
//
//go:noinline
func (v View) Messages(x *Topic, after int64) iter.Seq[*Chunk] {
	return v.StoredChunks(x.Stream, 0, after+1)
}

// MessageWall returns the time of the message with an index, in Unix nanoseconds. It knows the stored messages, and the
// removed message before them.
//
//go:noinline
func (v View) MessageWall(x *Topic, index int64) (wall int64, ok bool) {
	if index == x.Removed {
		return x.RemovedWall, true
	}
	if c, ok := v.Chunk(x.Stream, 0, index); ok {
		return c.Wall, true
	}
	return 0, false
}

// AppendMessage stores the next chunk of a topic, and updates x. x must be a copy, which the caller stores afterwards.
//
//go:noinline
func (s *State) AppendMessage(x *Topic, message []byte, isReference bool) {
	c := &Chunk{Task: x.Stream, Index: x.Last + 1, Wall: s.Wall(), At: max(s.Now(), 1), Message: message, IsReference: isReference}
	if x.CountMessages() == 0 {
		x.OldestAt = c.At
	}
	x.Last, x.MessageBytes = c.Index, x.MessageBytes+int64(MessageCost(len(message)))
	tablesOf(s.View).chunks.Set(c.Key(), c)
}

// RemoveMessages removes and returns the oldest chunks of a topic: up to limit chunks that were not added after the
// time until. It updates x, which must be a copy that the caller stores or deletes afterwards.
//
//go:noinline
func (s *State) RemoveMessages(x *Topic, until Instant, limit int) (removed []*Chunk) {
	for c := range s.Messages(x, x.Removed) {
		if x.OldestAt = c.At; c.At > until || len(removed) == limit {
			break
		}
		removed = append(removed, c)
	}
	for _, c := range removed {
		tablesOf(s.View).chunks.Delete(c.Key())
		x.Removed, x.RemovedWall, x.MessageBytes = c.Index, c.Wall, x.MessageBytes-int64(MessageCost(len(c.Message)))
	}
	return removed
}

// SetTopic stores a topic. The caller must not change it afterwards.
//
//go:noinline
func (s *State) SetTopic(x *Topic) {
	old, had := tablesOf(s.View).topics.Set(x.ID, x)
	if had && old.OldestAt == x.OldestAt && old.RemoveAt == x.RemoveAt { // the usual case, after new messages
		s.addTopicBytes(x.Tenant, x.Cost()-old.Cost())
		return
	}
	if had {
		s.unindexTopic(old)
	}
	s.indexTopic(x)
}

// DeleteTopic deletes the record of a topic, but not its chunks.
//
//go:noinline
func (s *State) DeleteTopic(id TopicID) {
	if old, had := tablesOf(s.View).topics.Delete(id); had {
		s.unindexTopic(old)
	}
}

func (s *State) indexTopic(x *Topic) {
	s.addTopicBytes(x.Tenant, x.Cost())
	s.setTimer(TopicTimer, x.RemoveAt, string(x.ID))
	if g, ok := x.group(); ok {
		expiry := s.nextMessageExpiry(g)
		tablesOf(s.View).topicsByAge.Set(topicAgeKey{g, x.OldestAt, x.ID})
		s.moveMessageTimer(g, expiry)
	}
}

func (s *State) unindexTopic(x *Topic) {
	s.addTopicBytes(x.Tenant, -x.Cost())
	s.stopTimer(TopicTimer, x.RemoveAt, string(x.ID))
	if g, ok := x.group(); ok {
		expiry := s.nextMessageExpiry(g)
		tablesOf(s.View).topicsByAge.Delete(topicAgeKey{g, x.OldestAt, x.ID})
		s.moveMessageTimer(g, expiry)
	}
}

func (s *State) addTopicBytes(t TenantID, more int) {
	tablesOf(s.View).topicBytes += more
	s.addUsage(t, Usage{TopicBytes: more})
}

// nextMessageExpiry returns the time of a group's MessageTimer, or 0 if the group has no messages. The timer belongs
// to the group and not to a topic, so a new age limit has to move only one timer.
func (v View) nextMessageExpiry(g TopicGroup) Instant {
	k, ok := tablesOf(v).topicsByAge.First(topicAgeKey{group: g})
	if !ok || k.group != g {
		return 0
	}
	return k.oldest.Add(v.MessageAge(g) + expiryDelay)
}

// moveMessageTimer updates a group's MessageTimer after a change. from is the time of the timer before the change.
func (s *State) moveMessageTimer(g TopicGroup, from Instant) {
	if to := s.nextMessageExpiry(g); to != from {
		s.stopTimer(MessageTimer, from, string(g))
		s.setTimer(MessageTimer, to, string(g))
	}
}

// rebuildTopics builds the indexes of topics and producers.
func (s *State) rebuildTopics() {
	tablesOf(s.View).topics.Scan(func(_ TopicID, x *Topic) bool {
		for c := range s.Messages(x, 0) {
			c.Task = x.Stream // the strings are equal, so they can share memory
		}
		s.indexTopic(x)
		return true
	})
	tablesOf(s.View).producers.Scan(func(_ string, p *Producer) bool {
		s.indexProducer(p)
		return true
	})
}

// Producer records how far a client has published to a topic, so that a repeated request isn't stored twice.
type Producer struct {
	Tenant TenantID
	Topic  TopicID
	ID     string
	// The producer's latest request had the messages from First to Next-1, by the producer's own numbers. Checksum is
	// the checksum of these messages.
	First, Next int64
	Checksum    int64
	// Until is the time at which the record is deleted.
	Until Instant
}

// Fields implements codec.Object.
func (p *Producer) Fields(c *codec.Codec) {
	codec.Name(c, 1, &p.Tenant)
	codec.Str(c, 2, &p.Topic)
	codec.Str(c, 3, &p.ID)
	codec.Num(c, 4, &p.First)
	codec.Num(c, 5, &p.Next)
	codec.Num(c, 6, &p.Checksum)
	codec.Num(c, 7, &p.Until)
}

// ProducerKey returns the key of a producer, which is also the ID of its timer.
func ProducerKey(topic TopicID, id string) string { return string(topic) + "\x00" + id }

func (p *Producer) key() string { return ProducerKey(p.Topic, p.ID) }

// Cost returns the approximate size of the record in bytes. The fields, the table and the timer each have the texts.
func (p *Producer) Cost() int { return producerOverhead + 3*(len(p.Topic)+len(p.ID)) }

// Producer returns a producer by its [ProducerKey].
//
//go:noinline
func (v View) Producer(key string) (*Producer, bool) { return tablesOf(v).producers.Get(key) }

// SetProducer stores a producer. The caller must not change it afterwards.
//
//go:noinline
func (s *State) SetProducer(p *Producer) {
	if old, had := tablesOf(s.View).producers.Set(p.key(), p); had {
		s.unindexProducer(old)
	}
	s.indexProducer(p)
}

// DeleteProducer deletes a stored producer.
//
//go:noinline
func (s *State) DeleteProducer(p *Producer) {
	tablesOf(s.View).producers.Delete(p.key())
	s.unindexProducer(p)
}

// DeleteProducersOf deletes up to limit producers of a tenant. It returns false if the tenant has none.
//
//go:noinline
func (s *State) DeleteProducersOf(t TenantID, limit int) bool {
	var found []*Producer
	tablesOf(s.View).producers.Ascend(string(t), func(key string, p *Producer) bool {
		if !strings.HasPrefix(key, string(t)) {
			return false
		}
		found = append(found, p)
		return len(found) < limit
	})
	return deleteUpTo(found, limit, s.DeleteProducer)
}

func (s *State) indexProducer(p *Producer) {
	s.addTopicBytes(p.Tenant, p.Cost())
	s.setTimer(ProducerTimer, p.Until, p.key())
}

func (s *State) unindexProducer(p *Producer) {
	s.addTopicBytes(p.Tenant, -p.Cost())
	s.stopTimer(ProducerTimer, p.Until, p.key())
}

// checkTopics checks that topics agree with their chunks, and checks the indexes and timers of topics and producers. It
// adds both to the usage of their tenants.
func (c *checker) checkTopics(used map[TenantID]Usage) {
	s := tablesOf(c.v)
	bytes, grouped, chunks := 0, 0, 0
	references, expiring := map[TopicID]int64{}, map[TopicGroup]bool{}
	count := func(t TenantID, cost int) {
		bytes += cost
		used[t] = used[t].plus(Usage{TopicBytes: cost})
	}
	s.topics.Scan(func(id TopicID, x *Topic) bool {
		count(x.Tenant, x.Cost())
		chunks += int(x.CountMessages())
		c.checkMessages(x, references)
		c.checkTimer(Timer{TopicTimer, x.RemoveAt, string(id)})
		g, expires := x.group()
		if !expires {
			return true
		}
		grouped++
		if _, ok := s.topicsByAge.Get(topicAgeKey{g, x.OldestAt, id}); !ok {
			c.addProblem("indexes: topic %q is not in \"topicsByAge\"", id)
		}
		if !expiring[g] {
			expiring[g] = true
			c.checkTimer(Timer{MessageTimer, c.v.nextMessageExpiry(g), string(g)})
		}
		return true
	})
	s.topics.Scan(func(id TopicID, x *Topic) bool {
		_, expires := x.group()
		isKept := expires || x.References > 0
		if x.References != references[id] || isKept != (x.RemoveAt == 0) {
			c.addProblem("topic %q has %d references, counts %d, and is removed at %d", id, references[id], x.References, x.RemoveAt)
		}
		return true
	})
	s.producers.Scan(func(key string, p *Producer) bool {
		count(p.Tenant, p.Cost())
		c.checkTimer(Timer{ProducerTimer, p.Until, key})
		return true
	})
	withoutRun := 0
	s.chunks.Scan(func(_ string, x *Chunk) bool {
		if x.Run == "" {
			withoutRun++
		}
		return true
	})
	if bytes != s.topicBytes || grouped != s.topicsByAge.Len() || withoutRun != chunks {
		c.addProblem("indexes: bytes of topics %d/%d, expiring topics %d/%d, messages %d/%d (true/indexed)",
			bytes, s.topicBytes, grouped, s.topicsByAge.Len(), withoutRun, chunks)
	}
}

// checkMessages checks that the chunks of a topic have no gaps, and counts their references to uploads.
func (c *checker) checkMessages(x *Topic, references map[TopicID]int64) {
	last, bytes, uploaded := x.Removed, 0, 0
	for m := range c.v.Messages(x, 0) {
		if hasWrongOldest := last == x.Removed && m.At != x.OldestAt; m.Index != last+1 || hasWrongOldest {
			c.addProblem("topic %q has the message %d of the time %d after the message %d", x.ID, m.Index, m.At, last)
		}
		last, bytes = m.Index, bytes+MessageCost(len(m.Message))
		if !m.IsReference {
			continue
		}
		upload := UploadID(x.Tenant, string(m.Message))
		if parts, ok := c.v.Topic(upload); ok {
			uploaded += parts.Cost()
		} else {
			c.addProblem("message %d of topic %q refers to the missing upload %q", m.Index, x.ID, upload)
		}
		references[upload]++
	}
	if last != x.Last || last == x.Removed || int64(bytes) != x.MessageBytes || int64(uploaded) != x.UploadBytes {
		c.addProblem("topic %q has messages up to %d with %d bytes, and counts %+v", x.ID, last, bytes, *x)
	}
}

// checkTimer counts a timer and checks that it is set, unless its time is 0.
func (c *checker) checkTimer(t Timer) {
	if t.At == 0 {
		return
	}
	c.timers++
	if _, ok := tablesOf(c.v).timers.Get(t); !ok {
		c.addProblem("indexes: %+v is not in \"timers\"", t)
	}
}
