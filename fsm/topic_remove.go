package fsm

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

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
