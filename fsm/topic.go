package fsm

import (
	"encoding/binary"
	"time"

	"github.com/cespare/xxhash/v2"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A topic is a sequence of messages that belongs to a tenant and to no run. Its messages are chunks, in the same table
// as the streamed output of tasks. They have the indexes 1, 2, 3 and so on, which are the same on all nodes. So the
// state stores nothing about readers: a cursor names an index, and any node can continue after it.
//
// The first message creates a topic. Messages expire at the age limit of their tenant, the oldest first, and a topic
// ends with its last message. If a tenant has no room, new messages are refused: no message is dropped early.
//
// A producer is a client that numbers its messages. The state stores the producer's next number, so a request that
// arrives twice is stored once, and a request that has overtaken another one is refused.
//
// There are three kinds of hidden topics:
//
//   - An upload has the parts of a payload that is too large for one log entry. Messages refer to it by its ID. It is
//     removed with the last of these messages, or after UploadTimeout if no message uses it.
//   - A deleted topic gets another ID at once, so that its name is free.
//   - A key of a stored class has a topic for its events (class_event.go).
//
// A log entry removes only a limited number of messages, because all other commands wait for it.

const (
	// MaxMessageBytes limits the payload of a message that isn't uploaded. The SDKs have the same limit.
	MaxMessageBytes = 4<<20 - 5<<10
	// MaxUploadBytes limits an uploaded payload. The SDKs have the same limit.
	MaxUploadBytes = 64 << 20
	// MaxMessagesPerCommand limits the messages that are published together.
	MaxMessagesPerCommand = 1000
	// MaxTopicAge limits how long a tenant can store messages.
	MaxTopicAge = 365 * 24 * time.Hour
	// UploadTimeout is how long an upload is stored after its last part, if no message refers to it.
	UploadTimeout = 15 * time.Minute
	// producerTimeout is how long the record of a producer is stored after its last message. After that, the producer's
	// next request is refused, and SDKs send it again as a new producer.
	producerTimeout = 10 * time.Minute
)

// maxTopicBytes returns the limit for the topics of all tenants. It follows max-live-bytes, which fits the memory of the
// smallest node, so topics can't take the memory that runs need.
func maxTopicBytes(v state.View) int { return v.MaxLiveBytes() / 4 }

// publishMessages appends all messages of the command to a topic, or none of them.
func (m *Machine) publishMessages(c *limpetv1.PublishMessages) (Result, *Refusal) {
	s, tenant := m.st, state.TenantID(c.GetTenantId())
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	if refusal := CheckMessages(c); refusal != nil {
		return Result{}, refusal
	}
	topic, cost := m.copyOrNewTopic(tenant, state.PublishedTopicID(tenant, c.GetNamespace(), c.GetTopic()))
	var producer *state.Producer
	if c.GetProducer() != "" {
		producer = &state.Producer{
			Tenant: tenant, Topic: topic.ID, ID: c.GetProducer(), Until: s.Now().Add(producerTimeout),
			First: c.GetFirst(), Next: c.GetFirst() + int64(len(c.GetMessages())), Checksum: checksumOf(c.GetMessages()),
		}
		stored, ok := s.Producer(state.ProducerKey(topic.ID, producer.ID))
		if !ok {
			stored, cost = &state.Producer{}, cost+producer.Cost()
		}
		if repeatsRequest(producer, stored) {
			return Result{Ignored: true}, nil
		}
		if producer.First != stored.Next {
			return Result{}, refuse(CodeConflict, "producer_seq", itoa(producer.First), cause.ProducerOutOfOrder, itoa(stored.Next))
		}
	}
	for _, x := range c.GetMessages() {
		if id := x.GetUploadId(); id != "" {
			if _, ok := FindUpload(s.View, tenant, id); !ok {
				return Result{}, refuse(CodeInvalid, "payload_ref", id, cause.UploadUnknown, UploadTimeout.String())
			}
		}
		cost += state.MessageCost(len(x.GetPayload()) + len(x.GetUploadId()))
	}
	if refusal := m.checkRoomForTopics(tenant, cost); refusal != nil {
		return Result{}, refusal
	}
	for _, x := range c.GetMessages() {
		if id := x.GetUploadId(); id != "" {
			s.AppendMessage(topic, []byte(id), true)
			m.countReference(topic, id, 1)
		} else {
			s.AppendMessage(topic, x.GetPayload(), false)
		}
	}
	s.SetTopic(topic)
	if producer != nil {
		s.SetProducer(producer)
	}
	m.addEffect(TopicChanged, string(topic.ID))
	return Result{}, nil
}

// CheckMessages refuses a command that is invalid in any state. Nodes also call it before they propose the command, so
// that it doesn't fill the log.
func CheckMessages(c *limpetv1.PublishMessages) *Refusal {
	switch {
	case c.GetTopic() == "":
		return refuse(CodeInvalid, "topic", "", cause.TopicNameEmpty)
	case len(c.GetMessages()) == 0:
		return refuse(CodeInvalid, "entries", "", cause.MessagesMissing)
	}
	largest := 0
	for i, x := range c.GetMessages() {
		if (len(x.GetPayload()) == 0) == (x.GetUploadId() == "") {
			return refuse(CodeInvalid, "entries["+itoa(i)+"].payload", itoa(len(x.GetPayload()))+" bytes", cause.MessageMalformed)
		}
		largest = max(largest, len(x.GetPayload()))
	}
	return checkSizeLimits(cause.TopicInputTooLarge,
		sizeLimit{"entries", len(c.GetMessages()), MaxMessagesPerCommand}, sizeLimit{"payload.bytes", largest, MaxMessageBytes})
}

// copyOrNewTopic returns a copy of a topic that the caller can change, or a new topic. cost is the size of a new topic
// in bytes, and 0 for a copy.
func (m *Machine) copyOrNewTopic(tenant state.TenantID, id state.TopicID) (topic *state.Topic, cost int) {
	if stored, ok := m.st.Topic(id); ok {
		return new(*stored), 0
	}
	// No task run has this ID, because it is not a UUID.
	stream := state.TaskRunID("t" + itoa(m.st.Seq()))
	topic = &state.Topic{ID: id, Tenant: tenant, Stream: stream, CreatedWall: m.st.Wall()}
	return topic, topic.Cost()
}

// repeatsRequest reports whether the messages of a request are stored already. The latest request must also have the
// same content: after a refusal, SDKs use its numbers for other messages, which must not be dropped as repeats.
func repeatsRequest(request, stored *state.Producer) bool {
	isLatest := request.First == stored.First && request.Next == stored.Next && request.Checksum == stored.Checksum
	return isLatest || request.Next <= stored.First
}

func checksumOf(messages []*limpetv1.TopicMessage) int64 {
	var sum xxhash.Digest
	sum.Reset()
	var size [8]byte
	for _, x := range messages {
		binary.LittleEndian.PutUint64(size[:], uint64(len(x.GetPayload())))
		_, _ = sum.Write(size[:]) // a digest returns no errors
		_, _ = sum.Write(x.GetPayload())
		_, _ = sum.WriteString(x.GetUploadId())
	}
	return int64(sum.Sum64() >> 1)
}

// checkRoomForTopics refuses more bytes for the topics of a tenant if they would exceed its limit or the limit of the
// cluster. A tenant without a limit has a fair share.
func (m *Machine) checkRoomForTopics(id state.TenantID, more int) *Refusal {
	s := m.st
	t, ok := s.Tenant(id)
	if !ok {
		return m.checkTenantExists(string(id))
	}
	room := sharedResource{s.TopicBytes(), s.UsageOf(id).TopicBytes, more, maxTopicBytes(s.View)}
	got := itoa(more) + " bytes"
	switch limit := t.Limits.TopicBytes; {
	case limit > 0 && int64(room.own+more) > limit:
		return refuse(CodeExhausted, "payload", got, cause.TenantTopicBytes, itoa(room.own), itoa(limit), t.Name)
	case room.used+more > room.limit:
		return refuse(CodeExhausted, "payload", got, cause.NoRoomForTopics, itoa(room.limit))
	case limit == 0 && exceedsFairShare(s.View, id, room):
		return refuse(CodeExhausted, "payload", got, cause.TenantShareOfTopics, itoa(room.own), t.Name)
	}
	return nil
}

// uploadPayload appends a part to an upload. The first part creates the upload.
func (m *Machine) uploadPayload(c *limpetv1.UploadPayload) (Result, *Refusal) {
	s, tenant, id := m.st, state.TenantID(c.GetTenantId()), c.GetUploadId()
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	if !ids.Valid(id) {
		return Result{}, refuse(CodeInvalid, "upload_id", id, cause.MustBeUUID)
	}
	upload, cost := m.copyOrNewTopic(tenant, state.UploadID(tenant, id))
	switch {
	case c.GetPart() >= 1 && c.GetPart() <= upload.Last:
		return Result{IDs: []string{id}, Ignored: true}, nil
	case c.GetPart() != upload.Last+1 || upload.References > 0:
		return Result{}, refuse(CodeNotFound, "upload_id", id, cause.UploadUnknown, UploadTimeout.String())
	}
	size := int(upload.MessageBytes) - int(upload.Last)*state.MessageCost(0) + len(c.GetData())
	if refusal := checkSizeLimits(cause.TopicInputTooLarge, sizeLimit{"payload.bytes", size, MaxUploadBytes}); refusal != nil {
		return Result{}, refusal
	}
	remaining := int(min(max(c.GetRemaining(), 0), MaxUploadBytes))
	if refusal := m.checkRoomForTopics(tenant, cost+state.MessageCost(len(c.GetData()))+remaining); refusal != nil {
		return Result{}, refusal
	}
	s.AppendMessage(upload, c.GetData(), false)
	upload.RemoveAt = s.Now().Add(UploadTimeout)
	s.SetTopic(upload)
	return Result{IDs: []string{id}}, nil
}

// FindUpload returns the topic with the parts of an uploaded payload, unless some parts were removed already.
func FindUpload(v state.View, tenant state.TenantID, id string) (*state.Topic, bool) {
	upload, ok := v.Topic(state.UploadID(tenant, id))
	return upload, ok && upload.Removed == 0
}

// countReference adds to the number of messages that refer to an upload. If none is left, the upload is removed. from is
// a copy of the topic of these messages, which the caller stores afterwards.
func (m *Machine) countReference(from *state.Topic, id string, more int64) {
	stored, ok := m.st.Topic(state.UploadID(from.Tenant, id))
	if !ok {
		return
	}
	from.UploadBytes += more * int64(stored.Cost())
	upload := *stored
	if upload.References, upload.RemoveAt = upload.References+more, 0; upload.References == 0 {
		upload.RemoveAt = max(m.st.Now(), 1)
	}
	m.st.SetTopic(&upload)
}

// resetTopic sets the position at which readers without a cursor begin.
func (m *Machine) resetTopic(c *limpetv1.ResetTopic) (Result, *Refusal) {
	stored, ok := m.st.Topic(state.PublishedTopicID(state.TenantID(c.GetTenantId()), c.GetNamespace(), c.GetTopic()))
	hasCursor := c.GetStream() != ""
	if hasCursor && (!ok || string(stored.Stream) != c.GetStream() || c.GetAfter() < 0 || c.GetAfter() > stored.Last) {
		return Result{}, refuse(CodeExpired, "cursor", itoa(c.GetAfter()), cause.CursorMessageGone)
	}
	if !ok {
		return Result{Ignored: true}, nil // readers will begin with the next message, as the caller wants
	}
	topic := *stored
	if topic.StartAfter = topic.Last; hasCursor {
		topic.StartAfter = c.GetAfter()
	}
	m.st.SetTopic(&topic)
	return Result{}, nil
}

// maxMessagesPerRemovalStep limits how many messages one step removes. It is more than one command can publish.
const maxMessagesPerRemovalStep = 2 * MaxMessagesPerCommand

// deleteTopic frees the name of a topic at once, and leaves the messages of a large topic to later steps.
func (m *Machine) deleteTopic(c *limpetv1.DeleteTopic) (Result, *Refusal) {
	s := m.st
	stored, ok := s.Topic(state.PublishedTopicID(state.TenantID(c.GetTenantId()), c.GetNamespace(), c.GetTopic()))
	if !ok {
		return Result{}, refuse(CodeNotFound, "topic", c.GetTopic(), cause.TopicUnknown)
	}
	m.removeTopic(stored, maxMessagesPerRemovalStep)
	target := c.GetTopic()
	if c.GetNamespace() != "" {
		target = c.GetNamespace() + "/" + target
	}
	m.addAuditRecord(&state.Audit{
		Tenant: stored.Tenant, Actor: c.GetActor(), Action: "topic delete", Target: truncate(target, maxQuotedValue),
		From: itoa(stored.CountMessages()) + " messages",
	})
	return Result{}, nil
}

// removeTopic frees the ID of a topic, and wakes its readers. It removes up to limit messages, and leaves the others to a timer.
func (m *Machine) removeTopic(stored *state.Topic, limit int) {
	m.st.DeleteTopic(stored.ID)
	m.addEffect(TopicChanged, string(stored.ID))
	hidden := *stored
	hidden.ID, hidden.RemoveAt = state.DeletedTopicID(stored), max(m.st.Now(), 1)
	m.removeMessages(&hidden, hidden.RemoveAt, limit)
}

// fireTopicTimer executes a timer of a producer, a hidden topic or a group's messages. It returns false if the object
// of the timer no longer exists.
func (m *Machine) fireTopicTimer(t state.Timer) bool {
	if t.Kind == state.ProducerTimer {
		p, ok := m.st.Producer(t.ID)
		if ok {
			m.st.DeleteProducer(p)
		}
		return ok
	}
	if t.Kind == state.TopicTimer {
		topic, ok := m.st.Topic(state.TopicID(t.ID))
		if ok {
			m.removeAllMessages(topic)
		}
		return ok
	}
	group := state.TopicGroup(t.ID)
	return m.removeOldMessages(group, m.st.MessageAge(group), func() bool { return true })
}

// removeOldMessages removes a limited number of a group's messages that have at least the given age. It continues with the
// next topic only while isNeeded returns true. It returns false if it has removed none.
func (m *Machine) removeOldMessages(group state.TopicGroup, age time.Duration, isNeeded func() bool) bool {
	until, left := m.st.Now().Add(-age), maxMessagesPerRemovalStep
	for left > 0 && isNeeded() {
		topic, ok := m.st.OldestTopic(group)
		if !ok || topic.OldestAt > until {
			break
		}
		left -= m.removeMessages(topic, until, left)
	}
	return left < maxMessagesPerRemovalStep
}

// deleteNextTopics deletes some messages or producers of a deleted tenant. It returns false if nothing is left.
func (m *Machine) deleteNextTopics(tenant state.TenantID) bool {
	left := maxMessagesPerRemovalStep
	for left > 0 {
		// Uploads come last, because messages refer to them. AnyTopic returns deleted topics before uploads.
		topic, ok := m.st.OldestTopic(state.PublishedTopicsOf(tenant))
		if !ok {
			if topic, ok = m.st.AnyTopic(tenant); !ok {
				break
			}
		}
		left -= m.removeMessages(topic, max(m.st.Now(), 1), left)
	}
	return left < maxMessagesPerRemovalStep || m.st.DeleteProducersOf(tenant, maxObjectsPerDeletionStep)
}

// removeAllMessages executes one step of removing a hidden topic. If messages are left, its timer stays due.
func (m *Machine) removeAllMessages(topic *state.Topic) {
	m.removeMessages(topic, max(m.st.Now(), 1), maxMessagesPerRemovalStep)
}

// removeMessages removes up to limit of the oldest messages of a topic that were not added after the time until, and
// returns their number. It deletes the topic with its last message.
func (m *Machine) removeMessages(stored *state.Topic, until state.Instant, limit int) int {
	topic := *stored
	removed := m.st.RemoveMessages(&topic, until, limit)
	for _, x := range removed {
		if x.IsReference {
			m.countReference(&topic, string(x.Message), -1)
		}
	}
	if topic.CountMessages() > 0 {
		m.st.SetTopic(&topic)
		return len(removed)
	}
	m.st.DeleteTopic(topic.ID)
	if topic.IsPublished() || topic.IsOfKey() { // the cursors of a key without data end here
		m.addEffect(TopicChanged, string(topic.ID))
	}
	return len(removed)
}
